"""
Build a release in a directory: `python scripts/build_release.py dist`.

* the source distribution, and the wheel built from it: everything
* the wheel of the client alone: `kvdb.client`, without what the server depends on
  (see scripts/client/setup.py)

A package index shows a description outside the repository, where relative links lead
nowhere.  So both are built from a copy whose descriptions have none.  With the
variables `REPOSITORY_URL` and `RELEASE_COMMIT`, those links lead to that commit on
GitHub.  Without them, only their text remains.
"""

from __future__ import annotations

import os
import posixpath
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parent.parent

SERVER_PAGE: Final = "README.md"
CLIENT_PAGE: Final = "docs/guides/python-client.md"

_CODE_OR_LINK: Final = re.compile(
    r"^```.*?^```|`[^`\n]*`|(?P<image>!?)\[(?P<text>[^\][]*)]\((?P<target>[^)\s]+)\)",
    re.DOTALL | re.MULTILINE,
)


class Origin(NamedTuple):
    """The repository on GitHub and the commit from which a release is built."""

    url: str
    commit: str

    def link(self, path: str, is_image: bool = False) -> str:
        """Return the URL of the file `path`, which may end with an anchor."""
        return f"{self.url}/{'raw' if is_image else 'blob'}/{self.commit}/{path}"


def origin_from_environment() -> Origin | None:
    """Return the origin that the variables name, if any; exit if they are invalid."""
    url = os.environ.get("REPOSITORY_URL", "").removesuffix("/").removesuffix(".git")
    commit = os.environ.get("RELEASE_COMMIT", "")
    if not url and not commit:
        return None
    if not re.fullmatch(r"https://[\w.:/-]+ [0-9a-f]{7,40}", f"{url} {commit}"):
        sys.exit(
            "set both REPOSITORY_URL, as https://HOST/OWNER/NAME, and RELEASE_COMMIT,"
            " as the id of a commit, or set neither"
        )
    return Origin(url, commit)


def description(text: str, page: str, origin: Origin | None) -> str:
    """Return the Markdown `text` of the file `page` without a relative link."""

    def rewritten(found: re.Match[str]) -> str:
        image, words, target = found.group("image", "text", "target")
        if target is None or target.startswith(("https://", "http://")):
            return found[0]
        if origin is None:
            return "" if image else words
        path, mark, anchor = target.partition("#")
        path = posixpath.join(posixpath.dirname(page), path) if path else page
        link = origin.link(posixpath.normpath(path) + mark + anchor, bool(image))
        return f"{image}[{words}]({link})"

    return _CODE_OR_LINK.sub(rewritten, text)


def copy_project(copy: Path, page: str) -> None:
    """Copy the project to `copy`, with `page` as a description and with its links."""
    origin = origin_from_environment()
    manifest = (ROOT / "MANIFEST.in").read_text("utf-8")
    named = " ".join(re.findall(r"(?m)^(?:graft|include) (.*)", manifest)).split()
    ignored = shutil.ignore_patterns("__pycache__")
    for name in ("pyproject.toml", "MANIFEST.in", "kvdb", "twisted", *named):
        if (ROOT / name).is_dir():
            shutil.copytree(
                ROOT / name, copy / name, ignore=ignored, dirs_exist_ok=True
            )
        else:
            shutil.copy2(ROOT / name, copy)
    text = description((ROOT / page).read_text("utf-8"), page, origin)
    (copy / page).write_text(text, "utf-8")
    if origin is not None:
        with (copy / "pyproject.toml").open("a", encoding="utf-8") as project:
            project.write(
                f'\n[project.urls]\nSource = "{origin.url}/tree/{origin.commit}"\n'
                f'Changelog = "{origin.link("CHANGELOG.md")}"\n'
            )


def build(project: str, page: str, target: Path, *options: str) -> None:
    """Build the directory `project` of a copy in `target`, described by `page`."""
    words = [sys.executable, "-m", "build", "--outdir", str(target), *options]
    with TemporaryDirectory() as copy:
        copy_project(Path(copy), page)
        done = subprocess.run(
            [*words, str(Path(copy, project))],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    if done.returncode:
        sys.exit(done.stdout)


def build_server(target: Path) -> None:
    """Build the source distribution and the wheel of all of kvdb."""
    build(".", SERVER_PAGE, target)


def build_client(target: Path) -> None:
    """Build the wheel of the client alone."""
    build("scripts/client", CLIENT_PAGE, target, "--wheel")


def main() -> None:
    """Build everything."""
    if len(sys.argv) != 2:
        sys.exit("usage: python scripts/build_release.py DIRECTORY")
    target = Path(sys.argv[1]).resolve()
    build_server(target)
    build_client(target)
    for path in sorted(target.iterdir()):
        print(path)


if __name__ == "__main__":
    main()
