"""
A database without Raft, which applies commands immediately; and an HTTP server on it,
used with raw bytes.
"""

from __future__ import annotations

import re
import sys
from typing import Any

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase as TestCase

from kvdb.api.http.responses import REASONS
from kvdb.api.http.site import Site
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.core.access.guard import Guard
from kvdb.core.database import (
    MemberStatus,
    NodeStatus,
    Position,
    UnknownMember,
    nothing_to_withdraw,
)
from kvdb.core.node.backup.online import Backups
from kvdb.core.node.leases.lease_expiry import LeaseExpiry
from kvdb.core.node.unreplicated import Unreplicated, apply_now
from kvdb.core.node.watches import Watches
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.commands import Command, Member, Outcome, Reason
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Store

FAST_PATH = True
"""Whether servers have the fast path; `slow_path` disables it."""


def slow_path(case: type[TestCase]) -> type[TestCase]:
    """A subclass of a test case that sends every request to twisted.web and Klein."""

    class SlowPath(case):  # type: ignore[valid-type, misc]
        def setUp(self) -> None:
            self.patch(sys.modules[__name__], "FAST_PATH", False)
            super().setUp()

    SlowPath.__name__ = SlowPath.__qualname__ = case.__name__ + "SlowPath"
    SlowPath.__module__ = case.__module__
    return SlowPath


class LocalDatabase(Unreplicated):
    """
    Implements `Database`.

    @ivar failure: raised by every call, if set.
    @ivar held: writes that wait while `hold` is set.
    @ivar outcomes: of all writes.
    @ivar gives_permits: whether the member is in touch, so that writes get permits.
    @ivar permits: for each write with a permit, whether that was valid.
    @ivar asked: the requested membership changes.
    @ivar promoted: members for which `was_promoted` is true.
    @ivar full: whether the disk is full.
    @ivar time_ms: the time that writes record.
    @param clock: used by watches.
    @param store: a store with data; by default, a new one.
    """

    def __init__(self, clock: Clock | None = None, store: Store | None = None) -> None:
        if store is None:
            store = Store.open(MemoryEngines())
            store.bootstrap(7, [Member(1, "http://h:1")])
        self.failure: Exception | None = None
        self.hold = False
        self.held: list[Deferred[Any]] = []
        self.outcomes: list[Outcome] = []
        self.asked: list[tuple[Any, ...]] = []
        self.barriers = 0
        self.gives_permits = True
        self.permits: list[bool] = []
        self.time_ms = 0
        clock = clock or Clock()
        super().__init__(
            Watches(store, clock),
            Backups(store, lambda: 1_790_000_000.0),
            LeaseExpiry(store, clock, self.write),
        )
        self.ready = True
        self.promoted: set[int] = set()
        self.full = False

    def _answer(self, value: Any) -> Deferred[Any]:
        if self.failure is not None:
            return fail(self.failure)
        if self.hold:
            self.held.append(Deferred())
            return self.held[-1]
        return succeed(value)

    def write(self, command: Command) -> Deferred[Outcome]:
        return self.write_with(command, None)

    def write_with(self, command: Command, permit: Permit | None) -> Deferred[Outcome]:
        """Like `write`, for a command that may have a permit."""
        outcome = None
        if self.failure is None:
            outcome = self.apply_with(command, permit, self.time_ms)
            self.outcomes.append(outcome)
        return self._answer(outcome)

    def apply_with(self, command: Command, permit: Permit | None, time_ms: int):
        """Apply a command as an entry of the log, and return its outcome."""
        outcome = apply_now(self.store, command, 1, time_ms, permit)
        if permit is not None:
            self.permits.append(outcome.reason is not Reason.VOID_PERMIT)
        self.watches.applied()
        self.lease_expiry.applied()
        return outcome

    def write_for(self, command, caller, deadline=None, permit=None):
        if permit is None:
            return super().write_for(command, caller, deadline)
        written = self.write_with(command, permit)
        written.addCallbacks(caller.callback, lambda why: caller.errback(why.value))
        return nothing_to_withdraw

    def is_in_touch(self) -> bool:
        return self.gives_permits and not self.health.ruled_out

    def read_barrier(self) -> Deferred[None]:
        self.barriers += 1
        return self._answer(None)

    def position(self) -> Position:
        return Position(7, 1, self.store.revision, 2)

    def add_member(
        self,
        node_id: int,
        url: str,
        idempotency_key: bytes = b"",
        replica: bool = False,
    ) -> Deferred[None]:
        self.asked.append(
            ("add replica" if replica else "add", node_id, url, idempotency_key)
        )
        return self._answer(None)

    def promote_member(
        self, node_id: int, idempotency_key: bytes = b""
    ) -> Deferred[None]:
        self.asked.append(("promote", node_id, idempotency_key))
        return self._answer(None)

    def remove_member(
        self, node_id: int, idempotency_key: bytes = b""
    ) -> Deferred[None]:
        self.asked.append(("remove", node_id, idempotency_key))
        if node_id == 99:
            return fail(UnknownMember("member 99 is not in the cluster"))
        return self._answer(None)

    def update_member(self, node_id: int, url: str) -> Deferred[None]:
        self.asked.append(("update", node_id, url))
        return self._answer(None)

    def members(self):
        return self.store.members

    def next_member_id(self):
        return max([*self.store.members, *self.store.removed]) + 1

    def was_promoted(self, node_id: int) -> bool:
        return node_id in self.promoted

    def quota_bytes(self) -> int:
        return 1 << 30

    def is_full(self) -> bool:
        return self.full

    def transfer_leadership(self, to: int | None) -> Deferred[int]:
        self.asked.append(("lead", to))
        return self._answer(to or 2)

    def agreed_time(self) -> float:
        return self.time_ms / 1000

    def status(self) -> NodeStatus:
        member = MemberStatus(1, "http://h:1", "leader", 3, 0, None)
        return NodeStatus(
            id=1,
            cluster_id="0" * 16,
            role="leader",
            leader=1,
            term=2,
            commit_index=3,
            applied_index=3,
            revision=self.store.revision,
            compacted_revision=0,
            log_bytes=0,
            store_bytes=0,
            version="0",
            members=[member],
            alarms=[],
            warnings=[],
        )

    def is_ready(self) -> bool:
        return self.ready


def undated(data: bytes) -> bytes:
    """Responses without `Date`, so that those of different seconds can be equal."""
    return re.sub(rb"\r\nDate: [^\r]*", b"", data)


@define
class Reply:
    """
    A response, parsed from bytes.

    @ivar date: its `Date` header, which is not among the others.
    """

    status: int
    headers: dict[str, str]
    body: bytes
    date: str = field(default="", eq=False)


class Conversation:
    """A connection, used with raw bytes."""

    def __init__(self, site: Site, transport: Any = None) -> None:
        self.transport: Any = StringTransport() if transport is None else transport
        self.protocol: Any = site.buildProtocol(self.transport.getPeer())
        self.protocol.makeConnection(self.transport)

    def say(self, data: bytes) -> None:
        """Send bytes."""
        self.protocol.dataReceived(data)

    def hang_up(self) -> None:
        """Close the connection from the client's side."""
        self.protocol.connectionLost(Failure(ConnectionDone()))

    def replies(self, head: bool = False) -> list[Reply]:
        """The responses since the last call."""
        data = self.transport.value()
        self.transport.clear()
        found = []
        while data:
            raw, _, data = data.partition(b"\r\n\r\n")
            first, *lines = raw.decode("latin-1").split("\r\n")
            headers = dict(
                line.lower().split(": ", 1) for line in lines if ": " in line
            )
            length = 0 if head else int(headers.get("content-length", "0"))
            status = int(first.split()[1])
            # Twisted's table lacks some statuses.
            assert first.split(" ", 2)[2] == REASONS[status].decode(), first
            date = headers.pop("date", "")
            found.append(Reply(status, headers, data[:length], date))
            data = data[length:]
        return found


@define
class Server:
    """
    A server with its own database.

    @ivar store: see `LocalDatabase`.
    """

    settings: RestSettings = field(factory=RestSettings)
    clock: Clock = field(factory=Clock)
    guard: Guard | None = None
    store: Store | None = None
    database: LocalDatabase = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.database = LocalDatabase(self.clock, self.store)

    def site(self) -> Site:
        """Create the site, to which connections can be made."""
        fast = self.settings.has_fast_path and FAST_PATH
        settings = evolve(self.settings, has_fast_path=fast)
        return make_site(self.database, self.clock, settings, guard=self.guard)

    def connect(self) -> Conversation:
        """Open a connection."""
        return Conversation(self.site())

    def ask(
        self, method: str, target: str | bytes, body: bytes | None = None, **more: str
    ) -> Reply:
        """Send a request over a new connection."""
        raw = target if isinstance(target, bytes) else target.encode("latin-1")
        lines = [method.encode() + b" " + raw + b" HTTP/1.1", b"Host: node"]
        lines += [f"{n.replace('_', '-')}: {v}".encode() for n, v in more.items()]
        if body is not None:
            lines.append(b"Content-Length: %d" % len(body))
        talk = self.connect()
        talk.say(b"\r\n".join(lines) + b"\r\n\r\n" + (body or b""))
        while not talk.transport.value() and self._has_turn():
            self.clock.advance(0)
        [reply] = talk.replies(head=method == "HEAD")
        talk.hang_up()
        return reply

    def _has_turn(self) -> bool:
        """Whether the reactor would go on without waiting."""
        now = self.clock.seconds()
        return any(call.getTime() <= now for call in self.clock.getDelayedCalls())
