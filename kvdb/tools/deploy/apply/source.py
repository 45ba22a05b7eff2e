"""
The wheel, checkout, git URL or installation from which `apply` installs kvdb.

Rules:

* pip gets a path and never kvdb's name, because anybody could publish a package of that
  name.  A git URL is fetched here, with the operator's keys.
* A wheel is built here, in a temporary copy of the source, and only when it is needed.
* A URL may hold a token, so a source is printed only as `shown` returns it, and put
  into `cluster.toml`, which teams keep in git, only as `keep_login` returns it.
"""

from __future__ import annotations

import hashlib
import importlib.util
import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from attrs import field, frozen

from kvdb.tools.deploy.apply.agent import (
    Failure,
    encoded,
    repacked,
    run_program,
)
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.files import read_text, write_file

MAX_SOURCE_BYTES: Final = 64 << 20
"""The largest wheel, or sum of a checkout's source files, that is installed."""

WHEEL_NAME: Final = re.compile(r"kvdb_raft-[^/]+\.whl")

LOGIN_FILE: Final = "source.key"
"""Holds a git URL with its token, in the administrator's directory.  The `.gitignore`
that any release has written leaves out the names that end like this."""

INSTALLED: Final = "kvdbctl"
"""The source that stands for the installation of the running `kvdbctl`."""

_SOURCE_PARTS: Final = ("pyproject.toml", "README.md", "LICENSE", "kvdb", "twisted")
"""What a wheel is built from.  The rest of a checkout may hold data or keys."""

_CHECKOUT: Final = "sources"

_OWN_DIRECTORY: Final = Path(__file__).resolve().parents[4]
"""The directory of the running package `kvdb`: a checkout, or a `site-packages`."""

# The second form is a password with a slash that should have been escaped.
_CREDENTIALS: Final = re.compile(
    r"(:/+)([^/\s]*|[^/\s:\[]*:(?!\d*/)[^@\s]*)@(?=[^@/\s]*(?:/|$))"
)


@frozen
class Wheel:
    """A wheel of kvdb, with its file's name."""

    name: str
    data: bytes = field(repr=False)


@frozen
class Source:
    """
    The files from which a release is made.

    @ivar files: their contents, by relative path.
    @ivar top: the relative path of the wheel, the source distribution or the checkout.
    """

    files: Mapping[str, bytes] = field(repr=False)
    top: str

    def release_name(self) -> str:
        """Return the name of the release: its version, and a hash of the files."""
        module = self.files.get(f"{_CHECKOUT}/kvdb/common/version.py", b"")
        text = module.decode(errors="replace") or self.top
        version = re.search(r'(?:__version__.*= "|raft-)(\d+(?:\.\d+)*)', text)
        contents = {name: encoded(self.files[name]) for name in sorted(self.files)}
        digest = hashlib.sha256(json.dumps([self.top, contents]).encode())
        return f"{version[1] if version else 'kvdb'}-{digest.hexdigest()[:12]}"

    def wheel(self) -> Wheel:
        """
        Return the source as a wheel, which takes some seconds unless it is one.

        @raise DeployError: no wheel can be built.
        """
        if WHEEL_NAME.fullmatch(self.top):
            return Wheel(self.top, self.files[self.top])
        with tempfile.TemporaryDirectory(prefix="kvdb-") as name:
            work = Path(name)
            for relative, data in self.files.items():
                (work / relative).parent.mkdir(parents=True, exist_ok=True)
                (work / relative).write_bytes(data)
            try:
                run_program(*_builder(work), str(work / "built"), str(work / self.top))
            except Failure as error:
                raise DeployError(
                    "the source cannot be built into a wheel on this machine, so repair"
                    f" that or name a wheel with --source: {error}"
                ) from None
            for path in work.glob("built/kvdb_raft-*.whl"):
                return Wheel(path.name, path.read_bytes())
        raise DeployError("the source is not kvdb-raft: name another with --source")


def _builder(work: Path) -> list[str]:
    """Return a command that builds a wheel, given a directory for it and the source."""
    python = sys.executable
    if importlib.util.find_spec("pip") is None:
        if shutil.which("uv"):
            return ["uv", "build", "--wheel", "--python", python, "--out-dir"]
        if importlib.util.find_spec("ensurepip") is None:
            raise Failure("none of pip, uv and Python's module ensurepip is installed")
        run_program(python, "-m", "venv", str(work / "venv"))
        python = str(work / "venv/bin/python")
    flags = ("--no-input", "--disable-pip-version-check", "--no-deps", "--wheel-dir")
    return [python, "-m", "pip", "wheel", *flags]


def own_source() -> str:
    """Return where the running kvdb was installed from; empty if that is unknown."""
    if (_OWN_DIRECTORY / "pyproject.toml").is_file():
        return str(_OWN_DIRECTORY)
    try:
        # Installers record this as PEP 610 specifies.
        text = metadata.distribution("kvdb-raft").read_text("direct_url.json")
    except metadata.PackageNotFoundError:
        return ""
    origin = json.loads(text or "{}")
    url = str(origin.get("url", ""))
    if origin.get("vcs_info", {}).get("vcs") == "git":
        return f"git+{url}@{origin['vcs_info']['commit_id']}"
    return unquote(urlsplit(url).path) if url.startswith("file:") else ""


def is_installation(source: str, base: Path) -> bool:
    """Whether `source` is `INSTALLED`, and not a checkout of that name in `base`."""
    return source == INSTALLED and not (base / source / "pyproject.toml").is_file()


def is_git_url(source: str) -> bool:
    """Whether `source` is a git URL in pip's form, and not a path."""
    return re.match(r"git\+[a-z]+://", source) is not None


def shown(source: str) -> str:
    """Return `source` without a URL's user, password and query, which may be tokens."""
    if ":/" in source:
        source = re.sub(r"\?.+", "?****", source)
    if re.match(r"git\+ssh://[\w.-]+@", source):
        return source  # ssh logs in with a key
    return _CREDENTIALS.sub(r"\1****@", source, count=1)


def keep_login(source: str, directory: Path) -> str:
    """Move any token of `source` to `LOGIN_FILE` in `directory`; return the rest."""
    public = _without_login(source)
    if public == source:
        (directory / LOGIN_FILE).unlink(missing_ok=True)
    else:
        write_file(directory / LOGIN_FILE, f"{source}\n")
    return public


def with_login(source: str, directory: Path) -> str:
    """Return the recorded `source` with the token that `keep_login` has taken out."""
    path = directory / LOGIN_FILE
    kept = read_text(path).strip() if path.exists() else source
    # A colleague may have recorded another source, whose server must not get the token.
    return kept if _without_login(kept) == source else source


def token_warnings(recorded: str) -> list[str]:
    """Return a warning if the source that `cluster.toml` records has a token."""
    if _without_login(recorded) == recorded:
        return []
    return [
        f"warning: the source in cluster.toml has a token, which moves to {LOGIN_FILE}."
        " If others could read it, replace it, and give the new URL to --source"
    ]


def _without_login(source: str) -> str:
    if not is_git_url(source):
        return source
    return shown(source).replace("****@", "").replace("?****", "")


def read_source(source: str, base: Path) -> Source:
    """
    Read the files that `source` names.

    @param base: the directory at which a relative path starts.
    @raise DeployError: `source` is not a wheel, a checkout or a git URL of kvdb, nor
        `INSTALLED`, or cannot be read.
    """
    if not source:
        raise DeployError("name the wheel, checkout or git URL of kvdb with --source")
    try:
        if is_installation(source, base):
            return _pack_installation()
        if is_git_url(source):
            return _fetch(source)
        path = base / os.path.expanduser(source)
        if path.is_dir():
            return _read_checkout(path, source)
        if not path.exists():
            raise DeployError(
                f"the source {shown(source)} does not exist: name a wheel, a checkout"
                " or a URL like git+https://HOST/PATH@COMMIT with --source, or use"
                f" this program's own installation with --source {INSTALLED}"
            )
        if path.is_file() and re.fullmatch(r"kvdb_raft-.+\.(whl|tar\.gz)", path.name):
            return Source(_read_files({path.name: path}), path.name)
    except OSError as error:
        raise DeployError(
            f"the source {shown(source)} cannot be read: {error.strerror}"
        ) from None
    except (ValueError, RuntimeError):  # a malformed URL, or an unknown user's home
        pass
    raise DeployError(
        f"the source {shown(source)} is not a wheel of kvdb-raft, a checkout or a URL"
        " like git+https://HOST/PATH@COMMIT: name one with --source"
    )


def _pack_installation() -> Source:
    found = list(_OWN_DIRECTORY.glob("kvdb_raft-*.dist-info"))
    try:
        if len(found) != 1:
            raise Failure(f"{_OWN_DIRECTORY} does not have exactly one installed wheel")
        name, data = repacked(*found)
    except Failure as error:
        raise DeployError(
            f"the running kvdbctl cannot be the source, because {error}: install it"
            " again, or name a wheel, a checkout or a git URL with --source"
        ) from None
    return Source({name: data}, name)


def _read_checkout(path: Path, source: str) -> Source:
    if not (path / "pyproject.toml").is_file() or not (path / "kvdb").is_dir():
        raise DeployError(
            f"{shown(source)} is not a checkout of kvdb: name one with --source"
        )
    parts = [path / name for name in _SOURCE_PARTS]
    paths = {
        f"{_CHECKOUT}/{one.relative_to(path)}": one
        for part in parts
        for one in (part, *part.rglob("*"))
        if one.is_file()
        and one.parent.name != "__pycache__"
        and one.name != "dropin.cache"
    }
    return Source(_read_files(paths), _CHECKOUT)


def _read_files(paths: Mapping[str, Path]) -> dict[str, bytes]:
    if sum(one.stat().st_size for one in paths.values()) > MAX_SOURCE_BYTES:
        raise DeployError(f"the source is larger than {MAX_SOURCE_BYTES >> 20} MiB")
    return {name: one.read_bytes() for name, one in paths.items()}


def _fetch(source: str) -> Source:
    parts = urlsplit(source.removeprefix("git+"))
    # Reading the port rejects a password with a slash, half of which git would print.
    parts.port  # noqa: B018
    path, _, revision = parts.path.partition("@")
    url = f"{parts.scheme}://{parts.netloc}{path}"
    if revision.startswith("-"):
        raise DeployError(f"{revision} cannot be a tag, a branch or a commit")
    with tempfile.TemporaryDirectory() as name:
        try:
            run_program("git", "clone", "--quiet", "--", url, name)
            run_program(
                "git", "-C", name, "checkout", "--quiet", revision or "HEAD", "--"
            )
        except Failure as error:
            why = str(error)
            secrets = [
                parts.password,
                None if shown(source) == source else parts.username,
            ]
            for secret in filter(None, secrets):
                why = why.replace(secret, "****").replace(unquote(secret), "****")
            raise DeployError(f"{shown(source)} cannot be fetched: {why}") from None
        return _read_checkout(Path(name), source)
