"""
Bounds the memory of large reads, in all APIs, by making further ones wait.

::

    a read grows large --> waits --> has a permit --> its response is held --> sent
                                     `Slot`           `LargeReads.hold`

A read that pauses while it builds its response takes a `Slot`.  One that builds it in a
single step only waits until `LargeReads.is_open`, and so does each piece of a streamed
range.  The connection then counts the response as held until it has sent it.

Rules:

* A read begins only while a permit is free and the held responses leave room.  So what
  is held exceeds the room by no more than the responses of all permits.
* From half of the room on, a connection builds one large response at a time, and only
  while it holds little.  So a single slow client cannot keep the others waiting.
* Reads of different sizes take turns, and for each size the connections take turns.
* A read that waits keeps nothing that it has read.
* While others wait, a connection that holds responses is closed if its socket has sent
  nothing for `STALL_SECONDS`.  That can hit a client that reads very slowly, because
  TCP opens its window only in large steps.
"""

from __future__ import annotations

import fcntl
import termios
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final, Protocol, Self, TypeAlias, TypeVar

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

from kvdb.common.tasks import Wait, wait_for
from kvdb.common.waiting import TimeShare, Waiting, WaitingTask

T = TypeVar("T")

SMALL_READ_BYTES: Final = 32 << 10
"""The bytes that a read may keep, and its response may have, without waiting."""

PERMIT_BYTES: Final = 4 << 20
"""The memory that a read with a permit is expected to take at most."""

MAX_PERMITS: Final = 64
"""The most large reads that may build their responses at the same time."""

MAX_HELD_BYTES: Final = 128 << 20
"""The bytes of unsent large responses from which further large reads wait."""

STALL_SECONDS: Final = 2.0
"""How long a client may read nothing while others wait for the room that it holds."""

_SHARES: Final = 16
"""A connection may always fill one of this many shares of the room, so that a few
paused streams, as on a proxy's connection, do not hold up its other reads."""

_STALL_CHECKS: Final = 8
"""The checks in `STALL_SECONDS`.  They are counted, because the time in which the
member itself stands still must not count against a client."""

_CHECK_SECONDS: Final = STALL_SECONDS / _STALL_CHECKS

_Lines: TypeAlias = OrderedDict[Hashable, OrderedDict[Waiting, None]]


class Reader(Protocol):
    """
    A client's connection that holds large responses.

    @ivar write_count: grows with each write to the transport.
    """

    transport: Any
    write_count: int

    def cut_stalled(self) -> None:
        """Abort the connection, because its client keeps others waiting."""


def progress_of(connection: Reader) -> Hashable:
    """
    Return a value that changes when the client reads; None if that cannot be told.
    Writes alone do not show it, because a socket's buffer may take seconds to drain.
    """
    transport = connection.transport
    plain = getattr(transport, "transport", transport)  # the one below TLS
    try:
        in_socket = fcntl.ioctl(plain.fileno(), termios.TIOCOUTQ, bytes(4))
    except (AttributeError, OSError, ValueError):
        return None
    return connection.write_count, plain.offset, in_socket


@define(slots=True, eq=False)
class _Holding:
    size: int = 0
    progress: Hashable = None
    idle_checks: int = 0


@define(slots=True, eq=False)
class LargeReads:
    """
    The permits, the room and the queue that the large reads of a member share.  A
    `connection` of None stands for one that has no other request.

    @ivar lane: where waiting reads continue.
    @ivar _permits: by connection, how many permits its requests have.
    @ivar _queue: the waiting reads, by the bit length of their size, and by connection.
    @ivar _unfit: the number of finished responses that wait in `Slot.fit`.
    @ivar _is_due: whether waiting reads may be able to continue, and so go first.
    """

    lane: TimeShare
    max_permits: int = MAX_PERMITS
    room_bytes: int = MAX_HELD_BYTES
    taken_permits: int = 0
    held_bytes: int = 0
    _permits: Counter[Hashable] = field(factory=Counter)
    _held: dict[Any, _Holding] = field(factory=dict)
    _queue: OrderedDict[int, _Lines] = field(factory=OrderedDict)
    _places: dict[Waiting, tuple[int, Hashable]] = field(factory=dict)
    _unfit: int = 0
    _is_due: bool = False
    _check_call: IDelayedCall | None = None

    # Admission.

    def is_open(self, connection: Hashable) -> bool:
        """Whether a large read on `connection` may go on without waiting."""
        return not self._is_due and self._admits(connection)

    def _admits(self, connection: Hashable) -> bool:
        if self.taken_permits >= self.max_permits:
            return False
        holding = self._held.get(connection)
        has_share = holding is not None and holding.size >= self.room_bytes // _SHARES
        if has_share or connection in self._permits:
            expected = self.held_bytes + self.taken_permits * PERMIT_BYTES
            return expected < self.room_bytes // 2
        return self.held_bytes < self.room_bytes

    def wait(
        self, waiting: Waiting, connection: Hashable, size: int, has_begun: bool = False
    ) -> None:
        """
        Call `waiting.next_turn` when it is the turn of its read.

        @param size: about how many bytes it will read; 0 if that is unknown.
        @param has_begun: whether a part of its response was sent.  It then overtakes
            the connection's other reads, or thousands would all finish last.
        """
        if waiting not in self._places:
            rank = size.bit_length()
            line: Any = connection or waiting
            self._places[waiting] = rank, line
            lines = self._queue.setdefault(rank, OrderedDict())
            lines.setdefault(line, OrderedDict())[waiting] = None
            lines[line].move_to_end(waiting, last=not has_begun)
            self._check_later()

    def turn(self, connection: Hashable, size: int) -> Wait[None]:
        """In a task, wait until `is_open`, which may be at once."""
        if self.is_open(connection):
            return wait_for(None)
        turn = WaitingTask(Deferred(lambda _: self.forget(turn)))
        self.wait(turn, connection, size)
        return wait_for(turn.done)

    def forget(self, waiting: Waiting) -> None:
        """Remove `waiting` from the queue, if it is there."""
        if (place := self._places.pop(waiting, None)) is None:
            return
        rank, line = place
        lines = self._queue[rank]
        del lines[line][waiting]
        if not lines[line]:
            del lines[line]
        if not lines:
            del self._queue[rank]
        if not (self._places or self._unfit) and self._check_call is not None:
            self._check_call.cancel()
            self._check_call = None

    def _wake(self) -> None:
        if self._places:
            self._is_due = True
            self.lane.wait(self)

    def next_turn(self) -> None:
        """Let waiting reads continue, for as long as there is room and time."""
        self._is_due = False
        while (waiting := self._take_next()) is not None:
            try:
                waiting.next_turn()
            finally:
                self._wake()
            if self.lane.is_over():
                return
            self._is_due = False

    def _take_next(self) -> Waiting | None:
        if not self._admits(None):
            return None
        # Only connections that hold something are skipped, and the room limits those.
        for rank, lines in self._queue.items():
            for line, reads in lines.items():
                if self._admits(line):
                    waiting = next(iter(reads))
                    self._queue.move_to_end(rank)
                    lines.move_to_end(line)
                    self.forget(waiting)
                    return waiting
        return None

    def _count_permit(self, owner: Hashable, change: int) -> None:
        self.taken_permits += change
        self._permits[owner] += change
        if not self._permits[owner]:
            del self._permits[owner]
        if change < 0:
            self._wake()

    # Held responses.

    def fits(self, size: int) -> bool:
        """Whether `hold` would accept a response of `size` bytes."""
        most = self.room_bytes + self.max_permits * PERMIT_BYTES
        return not self.held_bytes or self.held_bytes + size <= most

    def has_spare_room(self, connection: Reader) -> bool:
        """Whether `connection` holds so little that it keeps nobody waiting."""
        holding = self._held.get(connection)
        return holding is None or holding.size < self.room_bytes // 2

    def hold(self, connection: Reader, size: int) -> bool:
        """
        Count `size` more bytes of responses for `connection`.  Return False if they do
        not fit, which can happen only to a response that has not waited.
        """
        if not self.fits(size):
            return False
        self._held.setdefault(connection, _Holding()).size += size
        self.held_bytes += size
        return True

    def release(self, connection: Reader, size: int | None = None) -> None:
        """Stop counting `size` bytes for `connection`, or by default all of them."""
        if (holding := self._held.get(connection)) is None:
            return
        size = holding.size if size is None else size
        holding.size -= size
        self.held_bytes -= size
        if not holding.size:
            del self._held[connection]
        self._wake()

    # Clients that have stopped reading.

    def _check_later(self) -> None:
        if self._check_call is None:
            self._check_call = self.lane.clock.callLater(_CHECK_SECONDS, self._check)

    def _check(self) -> None:
        self._check_call = None
        if not (self._places or self._unfit):
            return
        self._check_later()
        waiting = {line for lines in self._queue.values() for line in lines}
        for connection, holding in list(self._held.items()):
            before, holding.progress = holding.progress, progress_of(connection)
            is_idle = before is not None and before == holding.progress
            holding.idle_checks = holding.idle_checks + 1 if is_idle else 0
            others_wait = self._unfit or len(waiting) > (connection in waiting)
            if (
                holding.idle_checks >= _STALL_CHECKS
                and others_wait
                and self.held_bytes >= self.room_bytes // 2
            ):
                connection.cut_stalled()


class _NeedsSlot(Exception):
    """A read has become large, and begins again once it has a permit."""


@define(slots=True, eq=False)
class Slot:
    """
    One request's claim to a permit, with which it may keep more than `SMALL_READ_BYTES`
    across pauses.  It is a context manager, which releases the permit.
    """

    _reads: LargeReads
    _connection: Hashable
    is_taken: bool = field(default=False, init=False)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_taken:
            self.is_taken = False
            self._reads._count_permit(self._connection or self, -1)

    @property
    def is_available(self) -> bool:
        """Whether the request has a permit, or would get one without waiting."""
        return self.is_taken or self._reads.is_open(self._connection)

    def allows(self, size: int) -> bool:
        """Whether the request may keep `size` bytes.  This may take a free permit."""
        if size <= SMALL_READ_BYTES:
            return True
        if self.is_available:
            self.seize()
        return self.is_taken

    async def take(self, size: int) -> None:
        """Wait for a permit, for a read of about `size` bytes; 0 if that is unknown."""
        if not self.is_taken:
            await self._reads.turn(self._connection, size)
            self.seize()

    def seize(self) -> None:
        """Take a permit at once, for a read that has already had its turn."""
        if not self.is_taken:
            self.is_taken = True
            self._reads._count_permit(self._connection or self, 1)

    def require(self, size: int, expected: int) -> None:
        """
        Within `run`, begin the read again unless it may keep `size` bytes.

        @param expected: about how many bytes the whole read will keep.
        """
        if not self.allows(size):
            raise _NeedsSlot(expected)

    async def run(
        self,
        read: Callable[[], Wait[T]],
        wait: Callable[[Wait[None]], Wait[None]] = wait_for,
    ) -> T:
        """
        Return the result of `read`, which calls `require` as it grows.

        @param wait: waits for the permit, and may then check the caller's access again.
        """
        try:
            return await read()
        except _NeedsSlot as need:
            [expected] = need.args
        # Outside the block, because its traceback refers to what was read.
        await wait(self.take(expected))
        return await read()

    async def fit(self, size: int) -> None:
        """Keep the permit until the finished response of `size` bytes can be held."""
        reads = self._reads
        while size > SMALL_READ_BYTES and not reads.fits(size):
            self.seize()
            reads._unfit += 1
            reads._check_later()
            try:
                await wait_for(deferLater(reads.lane.clock, _CHECK_SECONDS))
            finally:
                reads._unfit -= 1
