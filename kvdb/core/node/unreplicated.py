"""
What databases without Raft have in common: the one that `kvdb.client.testing` offers to
applications, and that of kvdb's own tests.  A server never uses it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from random import Random

from attrs import define, field
from twisted.internet.defer import Deferred, succeed

from kvdb.common.tasks import Completion, detach
from kvdb.core.database import (
    Backup,
    BatchListener,
    CallHandler,
    Database,
    LeaderResponse,
    Selection,
    SlowWatch,
    TooLong,
    Unavailable,
    Watch,
    WatchListener,
    Withdraw,
    nothing_to_withdraw,
)
from kvdb.core.health import Ability, Health
from kvdb.core.node.backup.online import Backups
from kvdb.core.node.leases.lease_expiry import LeaseExpiry
from kvdb.core.node.leases.working_time import (
    LONG_OUTAGE_SECONDS,
    MAX_OUTAGES,
    Outage,
    RealTime,
    reconnect_deadline,
)
from kvdb.core.node.watches import Watches
from kvdb.core.raft.messages import Entry
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.codecs.command_codec import (
    encode_command,
    join_commands,
    with_permit,
)
from kvdb.core.store.commands import Command, Outcome
from kvdb.core.store.limits import excess_of
from kvdb.core.store.pools import store_pools
from kvdb.core.store.store import Store
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse


def apply_now(
    store: Store,
    command: Command,
    term: int,
    time_ms: int,
    permit: Permit | None = None,
) -> Outcome:
    """
    Apply `command` to `store` as its next entry, without Raft, and return the outcome.

    @raise TooLong: the command exceeds a size limit.
    """
    index = store.applied_index + 1
    encoded = encode_command(1, index, time_ms, command)
    if permit is not None:
        encoded = with_permit(encoded, permit)
    if excess := excess_of(command, encoded):
        raise TooLong(excess, limit=Limit.COMMAND_SIZE)
    [(_, _, outcome)] = store.apply([Entry(term, index, data=join_commands([encoded]))])
    return outcome


@define(slots=True, eq=False)
class StoppableTime(RealTime):
    """
    The clock by which leases age in a database that simulates outages.  Like a real
    member's `WorkingTime`, it stands still during an outage, and gives clients time to
    reconnect afterwards.  It is told of each outage, and so need not infer them.
    """

    _stopped_at: float | None = None  # in real time
    _stopped_seconds: float = 0.0  # of all earlier outages
    _outages: deque[Outage] = field(factory=lambda: deque(maxlen=MAX_OUTAGES))

    def set_available(self, is_available: bool) -> None:
        """Record whether clients can renew their leases from now on."""
        now = self.clock.seconds()
        if self._stopped_at is None:
            self._stopped_at = None if is_available else now
        elif is_available:
            outage = Outage(self.seconds(), now - self._stopped_at)
            self._stopped_at = None
            self._stopped_seconds += outage.seconds
            if outage.seconds >= LONG_OUTAGE_SECONDS:
                self._outages.append(outage)

    def seconds(self) -> float:
        now = self.clock.seconds() if self._stopped_at is None else self._stopped_at
        return now - self._stopped_seconds

    def proven(self) -> float:
        return self.seconds()

    def reconnect_until(self, ttl: float) -> float | None:
        return reconnect_deadline(self._outages, ttl)


class Unreplicated(Database):
    """
    Base class of the test databases that have one store and no Raft.  Subclasses
    implement the writes and the membership.
    """

    store: Store = NotImplemented  # in place of the property
    health: Health = NotImplemented  # in place of the property

    def __init__(self, watches: Watches, backups: Backups, expiry: LeaseExpiry) -> None:
        self.store = watches.store
        self.watches, self.backups, self.lease_expiry = watches, backups, expiry
        self.health = Health()
        self.random = Random(1)
        self.listeners: list[BatchListener] = []

    def add_batch_listener(self, listener: BatchListener) -> None:
        self.listeners.append(listener)

    def write_together(self, commands: Sequence[Command]) -> Deferred[Outcome]:
        # Each write is applied at once, and whatever refuses one refuses the last too.
        for command in commands[:-1]:
            detach(self.write(command).addErrback(lambda _: None))
        return self.write(commands[-1])

    def write_for(
        self,
        command: Command,
        caller: Completion[Outcome],
        deadline: float | None = None,
        permit: Permit | None = None,
    ) -> Withdraw:
        assert permit is None, "a permit although the database is not in touch"
        detach(
            self.write(command).addCallbacks(
                caller.callback, lambda f: caller.errback(f.value)
            )
        )
        return nothing_to_withdraw

    def is_in_touch(self) -> bool:
        return False  # a read barrier costs nothing here, so permits would gain nothing

    def needs_current_store(self, command: Command) -> bool:
        return False  # no write waits here

    def early_refusal(self, deadline: float | None) -> Unavailable | None:
        return None  # no write waits here

    def may_delay_renewals(self) -> bool:
        return False

    def note_pile_up(self, is_piling_up: bool) -> None:
        pass  # no write waits here

    def read_for(self, caller: Completion[None], is_urgent: bool = False) -> None:
        detach(
            self.read_barrier().addCallbacks(
                caller.callback, lambda f: caller.errback(f.value)
            )
        )

    def can_call_leader(self) -> bool:
        return False

    def call_leader(self, request: bytes) -> Deferred[LeaderResponse]:
        return succeed(LeaderResponse(b"", was_repeated=False))

    def serve_calls(self, handler: CallHandler) -> None:
        """Ignore `handler`: without Raft there are no followers that could call."""

    def begin_stale_read(self) -> None:
        self.health.require(Ability.STALE_READ)

    def is_in_outage(self) -> bool:
        return self.watches.is_in_outage

    def new_lease_id(self) -> int:
        return self.random.getrandbits(63) or 1

    def term(self) -> int:
        return self.position().term

    def quota_bytes(self) -> int:
        return 0

    def seconds_left(self, lease_id: int) -> float | None:
        return self.lease_expiry.seconds_left(lease_id)

    def watch(
        self, selection: Selection, since: int | None, listener: WatchListener
    ) -> Watch:
        return self.watches.watch(selection, since, listener)

    def slow_watches(self) -> Iterator[SlowWatch]:
        return self.watches.slow()

    def watch_counts(self) -> Mapping[tuple[str | None, str], int]:
        return self.watches.by_client

    def pools(self) -> Mapping[Limit, PoolUse]:
        return {
            Limit.WATCHES: self.watches.pool_use(),
            Limit.BACKUPS: self.backups.pool_use(),
            **store_pools(self.store),
        }

    def open_backup(self) -> Backup:
        return self.backups.open_backup()

    def open_etcd_snapshot(self) -> Backup:
        return self.backups.open_for_etcd()
