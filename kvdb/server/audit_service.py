"""
The file of the audit log, and the service that writes it from a thread.

Rules:

* No request waits for the file.  Lines that do not fit the queue, or cannot be written,
  are counted, and a record in their place gives the number.
* The file holds whole lines, also after its disk was full.
* The service starts before the node and stops after it, so that it records the writes
  that the node gives up when it stops.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from twisted.application.service import Service

from kvdb.api.activity.action import Action, Operation, Result
from kvdb.api.activity.audit import AuditLog, lost_lines_record
from kvdb.core.store.commands import Member
from kvdb.server.host import Host
from kvdb.server.logs.destinations import Stream
from kvdb.server.logs.queue import LogQueue
from kvdb.server.preflight import StartupError

MAX_QUEUED_AUDIT_BYTES: Final = 16 << 20
"""The total size of the audit log's lines that may wait to be written."""

AUDIT_BATCH_BYTES: Final = 1 << 20
"""The size up to which lines of the audit log are written together."""

AUDIT_GATHER_SECONDS: Final = 0.05
"""How long a line of the audit log waits for others.  A thread that woke up for each
line would compete with the reactor for the interpreter lock."""

AUDIT_WARNING_SECONDS: Final = 3600.0
"""How long the status warns of lost lines after it has first reported the latest."""


_REJOIN: Final = Operation("member.rejoin")


class AuditFile:
    """
    A log destination that appends to `path`, and opens the path again after another
    program has renamed or deleted the file.  A new file gets the mode 0600.

    @raise OSError: the file cannot be opened.
    """

    def __init__(self, path: str) -> None:
        self._path = Path(path)
        self._open()

    def _open(self) -> None:
        self._is_regular = self._path.is_file() or not self._path.exists()
        if self._is_regular:
            flags = os.O_RDWR | os.O_APPEND | os.O_CREAT
            descriptor = os.open(self._path, flags, 0o600)
            self._stream = Stream(open(descriptor, "wb", buffering=0))
        else:
            self._stream = Stream.open(str(self._path))

    def write(self, lines: Sequence[bytes]) -> None:
        if self._is_regular and not self._stream.is_at(self._path):
            old = self._stream
            # If the new file cannot be created, the old one is better than none.
            with suppress(OSError):
                self._open()
                old.close()
        if not self._is_regular:
            self._stream.write(lines)
            return
        descriptor = self._stream.fileno()
        size = os.fstat(descriptor).st_size
        if size and os.pread(descriptor, 1, size - 1) != b"\n":
            lines = [b"\n", *lines]  # a crash has left a part of a line
        try:
            self._stream.write(lines)
        except OSError:
            # All of the lines count as lost, so remove those that were written.
            if os.fstat(descriptor).st_size > size:
                os.ftruncate(descriptor, size)
            raise
        if not os.fstat(descriptor).st_nlink:
            raise FileNotFoundError("the lines went to a deleted file")

    def rotate(self) -> None:
        """Do nothing: another program rotates the file."""

    def close(self) -> None:
        """Close the file."""
        self._stream.close()


class AuditService(Service):
    """
    The service that writes a member's audit log to `path`; it does nothing without one.

    @ivar log: takes the requests to record; None without a path, and before the start.
    """

    log: AuditLog | None = None
    _opened: tuple[AuditFile, LogQueue] | None = None

    def __init__(self, host: Host, path: str | None) -> None:
        self._host = host
        self._path = path
        self._reported_lines = 0
        self._reported_at = 0.0

    def startService(self) -> None:
        """
        Open the file, and start the thread that writes it.

        @raise StartupError: the file cannot be opened.
        """
        super().startService()
        if self._path is None:
            return
        try:
            file = AuditFile(self._path)
        except OSError as error:
            why = f"--audit-log: {self._path} cannot be written ({error.strerror})"
            raise StartupError(why) from error
        now = self._host.time_of_day
        queue = LogQueue(
            file,
            lambda count: lost_lines_record(now(), count),
            max_bytes=MAX_QUEUED_AUDIT_BYTES,
            batch_bytes=AUDIT_BATCH_BYTES,
            gather_seconds=AUDIT_GATHER_SECONDS,
        )
        queue.stop_waiting()
        queue.start()
        self._opened, self.log = (file, queue), AuditLog(queue.write, now)

    def record_replacement(self, member: Member, is_applied: bool) -> None:
        """Record that this leader has removed `member` to replace it, or may have."""
        if self.log is not None:
            action = Action(self.log.record, "peer", _REJOIN, member.url)
            action.details["member"] = member.id
            action.finish(Result.OK if is_applied else Result.UNKNOWN, None)

    def lost_lines(self) -> int:
        """Return the number of lines that were lost since the start."""
        return 0 if self._opened is None else self._opened[1].dropped

    def warnings(self) -> Iterator[str]:
        """Yield a warning for the member's status if lines were lost recently."""
        lost, now = self.lost_lines(), self._host.reactor.seconds()
        if lost != self._reported_lines:
            self._reported_lines, self._reported_at = lost, now
        if lost and now - self._reported_at < AUDIT_WARNING_SECONDS:
            yield (
                f"the audit log has lost {lost} of its lines since this member started:"
                f" check that the disk of {self._path} has free space and responds"
            )

    def stopService(self) -> None:
        """Write the queued lines, unless the disk hangs, and close the file."""
        super().stopService()
        if self._opened is not None:
            file, queue = self._opened
            if queue.close():
                file.close()
