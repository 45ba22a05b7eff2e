"""
Lets long responses on HTTP/2 take turns, so that they stay within
`kvdb.api.http.unsent`.

One connection can ask for thousands of long values at once.  Each response reserves its
length here until it has been passed to its stream, and waits if too much is reserved.

Rules:

* Responses of one connection get their reservations in the order in which they asked.
* A connection without a reservation always gets one, so that a client that reads
  nothing cannot stop those on other connections.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred

MAX_RESERVED_BYTES: Final = 32 << 20
"""Bytes of memory that long HTTP/2 responses may reserve, on all connections together;
further ones wait.  This is half of the limit on all unsent data
(`kvdb.api.http.unsent.MAX_UNSENT_BYTES`), which leaves the rest for events of
watches."""


@define(slots=True, eq=False)
class Reservation:
    """
    One long HTTP/2 response's claim to `length` bytes of memory.

    @ivar granted: fires when the memory is reserved and the response may be written.
    """

    connection: Hashable
    length: int
    granted: Deferred[None] = field(factory=Deferred)


@define(slots=True, eq=False)
class ResponseRoom:
    """
    Bounds the memory of one server's long HTTP/2 responses: each must reserve its
    length before it is written, and waits while too much is reserved.  The limits on
    open streams bound how many responses can wait.
    """

    reserved_bytes: int = 0
    max_bytes: int = field(default=MAX_RESERVED_BYTES, kw_only=True)
    _granted: dict[Hashable, set[Reservation]] = field(factory=dict)
    _waiting: dict[Hashable, dict[Reservation, None]] = field(factory=dict)

    def reserve(self, connection: Hashable, length: int) -> Reservation:
        """
        Request `length` bytes of memory for a response on `connection`.  The returned
        reservation's `granted` fires, perhaps at once, when the response may be
        written.
        """
        reservation = Reservation(connection, length)
        self._waiting.setdefault(connection, {})[reservation] = None
        self._grant(connection)
        return reservation

    def release(self, reservation: Reservation) -> None:
        """
        Free the memory reserved for a response, or withdraw the request for it if it
        was not granted yet.  Waiting responses of the same connection may then proceed.
        """
        connection = reservation.connection
        granted = self._granted.get(connection, set())
        if reservation in granted:
            self.reserved_bytes -= reservation.length
            granted.remove(reservation)
            if not granted:
                del self._granted[connection]
        else:
            self._stop_waiting(reservation)
        # Other connections that wait have a reservation, whose release wakes them.
        self._grant(connection)

    def _grant(self, connection: Hashable) -> None:
        while connection in self._waiting:
            first = next(iter(self._waiting[connection]))
            fits = self.reserved_bytes + first.length <= self.max_bytes
            if not fits and connection in self._granted:
                # Only a connection that already has a reservation waits.  Otherwise a
                # client that reads nothing could block all other connections.
                return
            self._stop_waiting(first)
            self._granted.setdefault(connection, set()).add(first)
            self.reserved_bytes += first.length
            first.granted.callback(None)

    def _stop_waiting(self, reservation: Reservation) -> None:
        waiting = self._waiting[reservation.connection]
        del waiting[reservation]
        if not waiting:
            del self._waiting[reservation.connection]
