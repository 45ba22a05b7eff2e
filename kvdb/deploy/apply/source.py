"""
The wheel, checkout or git URL from which `apply` installs kvdb.

Rule: pip on the machines gets a path and never kvdb's name, because anybody could
publish a package of that name.  A git URL is fetched here, with the operator's keys.
"""

from __future__ import annotations

import hashlib
import json
import re
import tempfile
from collections.abc import Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from attrs import field, frozen

from kvdb.deploy.apply.agent import encoded
from kvdb.deploy.errors import DeployError
from kvdb.deploy.system import System

MAX_SOURCE_BYTES: Final = 64 << 20
"""The largest wheel, or sum of a checkout's source files, that is sent to machines."""

_SOURCE_PARTS: Final = ("pyproject.toml", "README.md", "LICENSE", "kvdb", "twisted")
"""What a wheel is built from.  The rest of a checkout may hold data or keys."""


@frozen
class Release:
    """
    The files from which a machine installs kvdb.

    @ivar name: the version and a hash of the files, which names its directory there.
    @ivar files: their contents in base64, by relative path.
    @ivar requirement: the relative path that pip gets, with the extras.
    """

    name: str
    files: Mapping[str, str] = field(repr=False)
    requirement: str


def own_source() -> str:
    """Return where the running kvdb was installed from; empty if that is unknown."""
    checkout = Path(__file__).resolve().parents[3]
    if (checkout / "pyproject.toml").is_file():
        return str(checkout)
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


def is_git_url(source: str) -> bool:
    """Whether `source` is a git URL in pip's form, and not a path."""
    return re.match(r"git\+[a-z]+://", source) is not None


def read_release(source: str, base: Path, extras: Sequence[str]) -> Release:
    """
    Read the release that `source` names.

    @param base: the directory at which a relative path starts.
    @param extras: the optional dependencies that the cluster's options require.
    @raise DeployError: `source` is not a wheel, a checkout or a git URL of kvdb.
    """
    path = base / Path(source).expanduser()
    if is_git_url(source):
        files, target = _fetch(source), "sources"
    elif path.is_dir():
        files, target = _read_checkout(path), "sources"
    elif path.is_file() and re.fullmatch(r"kvdb_raft-.+\.(whl|tar\.gz)", path.name):
        files, target = _read_files({path.name: path}), path.name
    else:
        raise DeployError(
            f"the source {source} is not a wheel of kvdb-raft, a checkout or a URL like"
            " git+https://HOST/PATH@COMMIT: name one with --source"
        )
    module = files.get("sources/kvdb/common/version.py", b"").decode(errors="replace")
    version = re.search(r'(?:__version__.*= "|raft-)(\d+(?:\.\d+)*)', module or target)
    requirement = target + (f"[{','.join(extras)}]" if extras else "")
    contents = {name: encoded(files[name]) for name in sorted(files)}
    digest = hashlib.sha256(json.dumps([requirement, contents]).encode()).hexdigest()
    name = f"{version[1] if version else 'kvdb'}-{digest[:12]}"
    return Release(name, contents, requirement)


def _read_checkout(path: Path) -> dict[str, bytes]:
    if not (path / "pyproject.toml").is_file() or not (path / "kvdb").is_dir():
        raise DeployError(f"{path} is not a checkout of kvdb: name one with --source")
    parts = [path / name for name in _SOURCE_PARTS]
    return _read_files(
        {
            f"sources/{one.relative_to(path)}": one
            for part in parts
            for one in (part, *part.rglob("*"))
            if one.is_file()
            and one.parent.name != "__pycache__"
            and one.name != "dropin.cache"
        }
    )


def _read_files(paths: Mapping[str, Path]) -> dict[str, bytes]:
    if sum(one.stat().st_size for one in paths.values()) > MAX_SOURCE_BYTES:
        raise DeployError(f"the source is larger than {MAX_SOURCE_BYTES >> 20} MiB")
    return {name: one.read_bytes() for name, one in paths.items()}


def _fetch(source: str) -> dict[str, bytes]:
    parts = urlsplit(source.removeprefix("git+"))
    path, _, revision = parts.path.partition("@")
    url = f"{parts.scheme}://{parts.netloc}{path}"
    if revision.startswith("-"):
        raise DeployError(f"{revision} cannot be a tag, a branch or a commit")
    with tempfile.TemporaryDirectory() as name:
        run = System().run
        run("git", "clone", "--quiet", "--", url, name)
        run("git", "-C", name, "checkout", "--quiet", revision or "HEAD", "--")
        return _read_checkout(Path(name))
