"""Writes the output file of a command atomically, and words the errors for its user."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click

from kvdb.common.atomic_file import PartInTheWay, PartInUse, atomic_file, locked_part


@contextmanager
def whole_or_not_at_all(part: Path, name: Callable[[], Path]) -> Iterator[BinaryIO]:
    """
    Write to `part`, and rename it once it is complete.

    @param name: called once the file is complete; returns its new name, in the same
        directory.
    """
    try:
        with atomic_file(locked_part(part), name) as out:
            yield out
    except PartInUse:
        raise click.ClickException(
            f"{part} is being written by another process: wait for it, or name"
            " another file"
        ) from None
    except PartInTheWay:
        raise click.ClickException(
            f"{part} exists, and is not from an earlier run: remove it, or name another"
            " file"
        ) from None
    except OSError as error:
        why = error.strerror or str(error)
        what = error.filename or part
        raise click.ClickException(f"{what} cannot be written: {why}") from None
