"""
The quota for request bodies: how many bytes of them one member holds in memory.

A long body is admitted before it is read, with its full length, and counts until the
response is sent.  If it exceeds the quota it is not refused: its connection is not
read, so that TCP holds the sender back, until other bodies are released.

Rules:

* An admitted body can always arrive whole, so bodies cannot deadlock.
* Bodies are admitted in the order of their arrival.
* A body of any length is admitted if no other is held.
* Short bodies are not counted: they are no longer than one read of a socket.
"""

from __future__ import annotations

from typing import Final, Protocol

from attrs import define, field

from kvdb.core.telemetry.pools import PoolUse

MAX_BODIES_BYTES: Final = 32 << 20
"""Bytes of memory that all long request bodies on a member share.  A body counts with
its full length from before it is read until its response is sent."""

SHORT_BODY_BYTES: Final = 64 << 10
"""The longest request body that is read at once.  A longer one must first get its share
of the memory that a member allows for request bodies (`BodyQuota`)."""


class BodySender(Protocol):
    """A connection or stream on which a request's body arrives."""

    def admitted(self) -> None:
        """
        Resume reading the request's body, which had to wait until other requests'
        bodies freed enough memory.
        """


@define(slots=True, eq=False)
class BodyQuota:
    """
    Bounds the total memory of long request bodies.  A body is admitted (allowed to be
    read) once it fits; until then its sender waits, in order of arrival.

    @ivar held_bytes: the total length of all admitted bodies.
    @ivar max_bytes: the limit on that total.
    """

    held_bytes: int = 0
    max_bytes: int = field(default=MAX_BODIES_BYTES, kw_only=True)
    _held: dict[BodySender, int] = field(factory=dict)
    _waiting: dict[BodySender, int] = field(factory=dict)

    @property
    def is_full(self) -> bool:
        """Whether any request body is waiting for other bodies to free memory."""
        return bool(self._waiting)

    def pool_use(self) -> PoolUse:
        """Return the bytes of all admitted bodies, and their limit."""
        return PoolUse(self.held_bytes, self.max_bytes)

    def admit(self, sender: BodySender, length: int) -> bool:
        """
        Reserve memory for a request body of `length` bytes, so that it may be read.  If
        the body does not fit, or others are waiting, queue it.

        @return: whether the memory is reserved now; if not, `sender.admitted` is called
            when it is.
        """
        if self._waiting or not self._fits(length):
            # Even a body that fits queues behind earlier ones.  Otherwise a stream of
            # shorter bodies could keep a long one waiting forever.
            self._waiting[sender] = length
            return False
        self._hold(sender, length)
        return True

    def release(self, sender: BodySender) -> None:
        """
        Free the memory reserved for `sender`'s request body, and let waiting bodies
        that now fit be read.
        """
        self._waiting.pop(sender, None)
        self.held_bytes -= self._held.pop(sender, 0)
        while self._waiting:
            sender, length = next(iter(self._waiting.items()))
            if not self._fits(length):
                return
            del self._waiting[sender]
            self._hold(sender, length)
            sender.admitted()

    def _fits(self, length: int) -> bool:
        # A lone body always fits, or one above the quota could never be sent.
        return not self._held or self.held_bytes + length <= self.max_bytes

    def _hold(self, sender: BodySender, length: int) -> None:
        self._held[sender] = length
        self.held_bytes += length
