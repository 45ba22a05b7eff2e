"""
The places that a log can go to: a stream, a rotated file, or syslog.

Their writes block, so only the thread of a `kvdb.server.logs.queue.LogQueue` calls
them.
"""

from __future__ import annotations

import errno
import os
import select
import syslog
from collections.abc import Sequence
from typing import IO, Any

from attrs import frozen
from twisted.logger import ILogObserver, LegacyLogObserverWrapper
from twisted.python.logfile import LogFile
from twisted.python.syslog import SyslogObserver


@frozen(slots=True)
class Stream:
    """
    A log destination that is never rotated: standard output or error, a device, a FIFO,
    or a plain file.
    """

    _file: IO[Any]

    @classmethod
    def open(cls, path: str) -> Stream:
        """Open a device or a FIFO, without waiting for a reader."""
        flags = os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY
        try:
            descriptor = os.open(path, flags | os.O_WRONLY)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            # The FIFO has no reader yet.  Linux opens it for both directions: fifo(7).
            descriptor = os.open(path, flags | os.O_RDWR)
        return cls(open(descriptor, "wb", buffering=0))

    def write(self, lines: Sequence[bytes]) -> None:
        # This bypasses the file's buffer.  A blocked write would hold the buffer's
        # lock, which the interpreter needs when it exits.
        descriptor = self._file.fileno()
        unwritten = memoryview(b"".join(lines))
        while unwritten:
            try:
                unwritten = unwritten[os.write(descriptor, unwritten) :]
            except BlockingIOError:
                writable = select.poll()
                writable.register(descriptor, select.POLLOUT)
                writable.poll()

    def rotate(self) -> None:
        """Do nothing: a stream is not rotated."""

    def fileno(self) -> int:
        """Return the stream's file descriptor."""
        return self._file.fileno()

    def close(self) -> None:
        """Close the stream."""
        self._file.close()


class _LogFile(LogFile):
    def _openFile(self) -> None:
        # To create the file, Twisted sets the umask of the process to 777 for a moment.
        # A data file that another thread created just then would be unreadable.
        mode = 0o666 if self.defaultMode is None else self.defaultMode
        os.close(os.open(self.path, os.O_WRONLY | os.O_CREAT, mode))
        super()._openFile()


class RotatedFile:
    """
    A log file that is rotated when it reaches 1 MB.

    @param max_rotated_files: how many older files are kept.
    @raise OSError: the file cannot be opened.
    """

    def __init__(self, path: str, max_rotated_files: int) -> None:
        self._file = _LogFile.fromFullPath(path, maxRotatedFiles=max_rotated_files)

    def write(self, lines: Sequence[bytes]) -> None:
        self._file.write(b"".join(lines))

    def rotate(self) -> None:
        self._file.rotate()


class Syslog:
    """The syslog daemon as a log destination, for the lines of `syslog_observer`."""

    def __init__(self, prefix: str) -> None:
        syslog.openlog(prefix, 0, syslog.LOG_USER)

    def write(self, lines: Sequence[bytes]) -> None:
        for line in lines:
            priority, _, text = line.decode().partition(" ")
            syslog.syslog(int(priority), text.replace("\0", "\\x00"))

    def rotate(self) -> None:
        """Do nothing: the syslog daemon rotates its own files."""


class _SyslogFormatter(SyslogObserver):
    def __init__(self, file: IO[Any]) -> None:
        self._file = file

    def syslog(self, priority: int, text: str) -> None:
        self._file.write(f"{priority} {text}")


def syslog_observer(file: IO[Any]) -> ILogObserver:
    """
    Return a log observer that writes to `file` the messages that `twistd --syslog`
    would send, each prefixed with its syslog priority.
    """
    legacy_observer: Any = _SyslogFormatter(file).emit
    return LegacyLogObserverWrapper(legacy_observer)
