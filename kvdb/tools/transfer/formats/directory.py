"""
Reads the keys in a directory tree: each file's path is a key, and its bytes the value.

Hidden files and directories, such as .git, are skipped.  A symbolic link is followed
only if it leads to something in the tree that is not hidden.  Otherwise a commit to a
repository of configuration could copy any file of the importing machine into a key.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from kvdb.tools.transfer.formats.entries import InvalidInput, Located
from kvdb.tools.transfer.key_source import SourceKey

MAX_VALUE_FILE_BYTES: Final = 15 << 20
"""The maximum size of a file in an imported tree.  No member accepts a longer value."""


def read_directory(
    path: str, skipped: Callable[[str], None] = lambda place: None
) -> Iterator[Located]:
    """
    Yield the key `/DIRECTORY/FILE` for each file below `path`.

    @param skipped: called with the path of each hidden file or directory.
    @raise InvalidInput: a file cannot be a key.
    @raise OSError: a file or directory cannot be read.
    """
    root = Path(os.path.realpath(path))
    # Each directory that remains to be read, after those that lead to it.
    pending: list[tuple[str, tuple[Path, ...]]] = [("", (root,))]
    while pending:
        parent, route = pending.pop()
        for name in sorted(os.listdir(route[-1])):
            if name.startswith("."):
                skipped(parent + name)
                continue
            place, target = parent + name, route[-1] / name
            if target.is_symlink():
                target = _follow(place, target, root)
            if target in route:
                raise InvalidInput(f"{place}: the symbolic link forms a loop")
            if target.is_dir():
                pending.append((f"{place}/", (*route, target)))
            else:
                key = os.fsencode(f"/{place}")
                yield Located(place, SourceKey(key, _content(place, target), False))


def is_skipped_file(path: str, key: bytes) -> bool:
    """Whether `key` is that of a file below `path` which `read_directory` skips."""
    names = os.fsdecode(key).split("/")[1:]
    if {"", ".", ".."}.intersection(names):
        return False
    is_hidden = any(name.startswith(".") for name in names)
    return is_hidden and os.path.lexists(os.path.join(path, *names))


def _follow(place: str, link: Path, root: Path) -> Path:
    target = Path(os.path.realpath(link))
    if not target.is_relative_to(root):
        raise InvalidInput(f"{place}: the symbolic link leads out of the directory")
    # Kubernetes mounts a ConfigMap as links into a directory that begins with two dots.
    parts = target.relative_to(root).parts
    if any(part.startswith(".") and not part.startswith("..") for part in parts):
        raise InvalidInput(f"{place}: the symbolic link leads to a hidden file")
    return target


def _content(place: str, path: Path) -> bytes:
    if not path.is_file():
        raise InvalidInput(f"{place}: is not a regular file, or a link to one")
    if path.stat().st_size > MAX_VALUE_FILE_BYTES:
        raise InvalidInput(
            f"{place}: has more than {MAX_VALUE_FILE_BYTES >> 20} MiB, which no cluster"
            " accepts as a value"
        )
    return path.read_bytes()
