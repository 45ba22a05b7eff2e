"""
Connects code that reads or writes a file with code that takes or yields pieces of data.

Where both sides want to drive the transfer, one runs in a thread, and a pipe between
them bounds the memory.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from threading import Thread
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from kvdb.core.threads import NoThread, start_thread

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

_READ_BYTES: Final = 256 << 10

_JOIN_SECONDS: Final = 1.0
"""How long a thread is awaited whose output is no longer wanted; its input may hang."""


class PieceFile(io.RawIOBase):
    """
    Presents pieces of data as a file.

    @ivar error: the exception that the pieces have raised, for callers that read
        through a library which replaces exceptions.
    """

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")
        self.error: BaseException | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        try:
            rest = self._rest or memoryview(next(self._pieces, b""))
        except BaseException as error:
            self.error = error
            raise
        target = memoryview(buffer)
        count = min(len(target), len(rest))
        target[:count] = rest[:count]
        self._rest = rest[count:]
        return count


def pieces_of(file: BinaryIO) -> Iterator[bytes]:
    """Yield the rest of `file` in pieces."""
    return iter(partial(file.read, _READ_BYTES), b"")


def written_by(produce: Callable[[BinaryIO], None]) -> Generator[bytes, None, None]:
    """
    Run `produce` in a thread, and yield what it writes to the file that it is given.
    An exception of `produce` is raised in place of the end.
    """
    reading, writing = os.pipe()
    thread, errors = _start(produce, writing, "wb", reading)
    try:
        with open(reading, "rb") as pipe:
            yield from pieces_of(pipe)
    finally:
        thread.join(_JOIN_SECONDS)
    if errors:
        raise errors[0]


@contextmanager
def read_by(consume: Callable[[BinaryIO], object]) -> Iterator[BinaryIO]:
    """
    Run `consume` in a thread, and yield a file whose content it reads.  The block ends
    when `consume` has returned, and raises its exception.
    """
    reading, writing = os.pipe()
    thread, errors = _start(consume, reading, "rb", writing)
    try:
        with open(writing, "wb") as pipe:
            yield pipe
    except BrokenPipeError:
        if not errors:
            raise
    finally:
        thread.join()
    if errors:
        raise errors[0]


def _start(
    work: Callable[[BinaryIO], object], descriptor: int, mode: str, other_end: int
) -> tuple[Thread, list[BaseException]]:
    """
    Run `work` on one end of a pipe.  Its error is listed before that end closes.

    @raise NoThread: `work` was not run, and both ends are closed.
    """
    errors: list[BaseException] = []

    def run() -> None:
        with suppress(BrokenPipeError), open(descriptor, mode) as pipe:
            try:
                work(cast("BinaryIO", pipe))
            except BaseException as error:
                errors.append(error)

    try:
        return start_thread("backup pipe", run), errors
    except NoThread:
        os.close(descriptor)
        os.close(other_end)
        raise
