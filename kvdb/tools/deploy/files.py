"""
Writes files and directories so that an interruption leaves nothing partial.

Rule: a file is private from its creation, and gets its name once it is on the disk.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Final

from kvdb.common.atomic_file import atomic_file, sync_directory, unique_part
from kvdb.common.saved_text import decode_text
from kvdb.tools.deploy.errors import DeployError

PRIVATE_MODE: Final = 0o600
PUBLIC_MODE: Final = 0o644

_UNFINISHED_PREFIX: Final = ".unfinished-"


def write_file(
    path: Path,
    text: str,
    mode: int = PRIVATE_MODE,
    owner: tuple[int, int] | None = None,
) -> None:
    """
    Create or replace the file at `path` atomically.

    @param owner: the file's user and group ids; None for those of this process.
    """
    with atomic_file(
        unique_part(path.parent, _UNFINISHED_PREFIX), lambda: path
    ) as file:
        file.write(text.encode())
        file.flush()
        if owner is not None:
            os.fchown(file.fileno(), *owner)
        os.fchmod(file.fileno(), mode)


def read_text(path: Path) -> str:
    """
    Return the text of a file.

    @raise DeployError: the file is not text.
    """
    try:
        return decode_text(path.read_bytes())
    except ValueError as error:
        raise DeployError(f"{path} is damaged: {error}") from None


def check_vacant(path: Path) -> None:
    """Raise `DeployError` if `path` exists, and is not an empty directory."""
    if os.path.lexists(path) and (not path.is_dir() or any(path.iterdir())):
        raise DeployError(
            f"{path} already exists, and keys are never overwritten: choose another"
            " --output-dir"
        )


@contextmanager
def new_tree(path: Path) -> Iterator[Path]:
    """
    Yield a temporary directory whose contents become those of `path` after the block.
    After an error or an interruption, nothing of it is left.

    @raise DeployError: `path` exists, and is not an empty directory.
    """
    check_vacant(path)
    exists = os.path.lexists(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    # An existing directory is filled, not replaced: it may be a mount point, or the
    # working directory of the user's shell.
    parent = path if exists else path.parent
    try:
        staged = Path(tempfile.mkdtemp(prefix=_UNFINISHED_PREFIX, dir=parent))
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    moved = []
    try:
        yield staged
        if exists:
            for child in sorted(staged.iterdir()):
                moved.append(child.rename(path / child.name))  # noqa: PERF401
            staged.rmdir()
        else:
            staged.rename(path)
    except BaseException:
        for tree in (staged, *moved):
            shutil.rmtree(tree, ignore_errors=True)
        raise
    sync_directory(parent)


def move_aside(path: Path, now: datetime) -> Path:
    """Rename `path` to an unused name that has the date, and return the new path."""
    stem = f"{path.name}.old-{now:%Y%m%d}"
    names = (path.with_name(f"{stem}-{number}") for number in count(1))
    aside = path.rename(next(one for one in names if not os.path.lexists(one)))
    sync_directory(path.parent)
    return aside
