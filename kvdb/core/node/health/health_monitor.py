"""
Finds the conditions of a member (`kvdb.core.health`), and logs when they begin and end.

Rules:

* The conditions are found again at every tick and at every change of the leader.  Those
  of a start end as soon as the entry that ends them is applied, because a request that
  has passed a read barrier must not be refused for them.
* A store that holds only what a founding member starts with is never shown.  The member
  may have lost its data, and no peer may be there to say so.
* `STORE_DAMAGED` lasts until a snapshot replaces the store, and `DATA_GONE` until the
  process ends: files that come back may be an older copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger, LogLevel

from kvdb.common.tasks import detach
from kvdb.core.health import Ability, Condition, Health
from kvdb.core.node.health.lag import BEHIND_PATIENCE, Lag
from kvdb.core.node.raft_state import RaftControl, RaftObserver
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_and_store import LogAndStore
from kvdb.core.node.storage.log_writer import LogWriter
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.membership.founding import FIRST_REVISION
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX

log = Logger(namespace="kvdb.node")

STALL_PATIENCE: Final = 3
"""The number of election timeouts for which the storage engine must refuse writes
before the member reports itself as unhealthy, with the condition `ENGINE_STALLED`."""

REPLAY_PATIENCE: Final = 3
"""The number of election timeouts for which a member that has just started waits to
learn from a leader whether the last entries of its log are committed."""

CANNOT_APPLY: Final = frozenset(
    {Condition.DISK_FULL, Condition.DISK_HUNG, Condition.ENGINE_STALLED}
)
"""The health conditions under which a member cannot append or apply new entries."""

_LEVELS: Final = {
    Condition.ENGINE_STALLED: LogLevel.warn,
    Condition.BEHIND: LogLevel.warn,
    Condition.DISK_SLOW: LogLevel.warn,
    Condition.STORE_DAMAGED: LogLevel.critical,
    Condition.DATA_GONE: LogLevel.critical,
    Condition.REFUSED: LogLevel.warn,
    Condition.HELD_BACK: LogLevel.warn,
}
"""The log level at which the health monitor announces that a health condition has
begun.  The conditions not listed here are normal whenever a member starts, or are
logged in more detail by the code that detects them."""


@define(slots=True, eq=False)
class HealthMonitor(RaftObserver):
    """
    Detects what is wrong with this member, such as a full disk or a missing leader, and
    records those conditions in its `Health`.

    @ivar is_leaving: returns whether this member was removed from the cluster.
    @ivar has_old_format: returns whether the data must stay in an old release's format.
    @ivar caught_up: called once, when the member has applied everything that the
        cluster committed before the member started.
    @ivar refused_by: returns the ids of the members that refuse this one because they
        know it by an earlier data directory.
    @ivar why_held_back: returns why this member does not found a cluster, or None.
    @ivar snapshot_progress: describes the snapshot that is arriving, or returns None.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    raft: RaftControl
    health: Health
    disk: DiskHealth
    gate: WriteGate
    writer: LogWriter
    read_barrier: Callable[[], Deferred[None]]
    data: LogAndStore
    is_leaving: Callable[[], bool]
    has_old_format: Callable[[], bool]
    caught_up: Callable[[], None]
    snapshot_progress: Callable[[], str | None]
    has_caught_up: bool = field(default=False, init=False)
    _committed_at_start: int = field(init=False)
    _replay_until: int = field(init=False)
    _blocked_seconds: float = 0.0  # since the start, without a way to commit
    _missing_file: str | None = None
    _lag: Lag = field(init=False)
    _tick_number: int = field(init=False)
    _cannot_apply_since: float | None = None
    refused_by: Callable[[], Sequence[int]] = field(default=tuple, kw_only=True)
    why_held_back: Callable[[], str | None] = field(default=lambda: None, kw_only=True)
    _halted_for: str | None = field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        core = self.raft.status()
        self._committed_at_start = core.commit_index
        # The commit index is not synced when it advances.  So after a power loss this
        # member may have applied, and shown to clients, any entry of its log.
        self._replay_until = core.last_index
        settings = self.settings
        request_ticks = round(settings.request_timeout / settings.tick)
        self._lag = Lag(self.read_barrier, settings.election_ticks, request_ticks)
        self._tick_number = self._current_tick()

    def ticked(self) -> None:
        self._missing_file = self._missing_file or self.data.missing_file()
        self._measure_lag()
        if not self.has_caught_up:
            self._limit_replay()
            if self.raft.leader != NO_NODE:
                self.ask_whether_caught_up()
        self.refresh()

    def leader_changed(self) -> None:
        self.refresh()

    def halted(self, why: str) -> None:
        # The other conditions are not looked for again: the store may be unusable.
        # They stay, because they may rule out more than `HALTED` does, or be alarms.
        self._halted_for = self._halted_for or why
        conditions = {**self.health.conditions, Condition.HALTED: self._halted_for}
        self.health.update(conditions)

    def ask_whether_caught_up(self) -> None:
        """
        Start a linearizable read (ReadIndex) whose completion shows that this member
        has applied everything that the cluster committed before the member's start.
        """
        detach(self.read_barrier().addCallbacks(self._note_caught_up, lambda _: None))

    def _note_caught_up(self, _: None) -> None:
        if not self.has_caught_up:
            self.has_caught_up = True
            self.refresh()
            self.caught_up()

    def _limit_replay(self) -> None:
        """
        Stop waiting for the last entries of the log to be applied after a restart, if
        the member has been without a leader, or unable to apply entries, for
        `REPLAY_PATIENCE` election timeouts.  Its replay of the log then counts as
        complete at the commit index that it knew when it started.
        """
        settings = self.settings
        if self.raft.leader == NO_NODE or CANNOT_APPLY & self.health.conditions.keys():
            self._blocked_seconds += settings.tick
        if self._blocked_seconds >= REPLAY_PATIENCE * settings.election_timeout:
            # The only member that is left must still serve stale reads and backups.
            self._replay_until = self._committed_at_start

    def _measure_lag(self) -> None:
        """Find out, at each tick, whether this member keeps up with the cluster."""
        # A busy reactor skips ticks, and that is just when a member falls behind.  But
        # a process that was suspended has had no chance to complete its read.
        previous, self._tick_number = self._tick_number, self._current_tick()
        if self.raft.leader != NO_NODE:
            passed = self._tick_number - previous
            self._lag.ticked(min(passed, self.settings.election_ticks))
        follows = self.raft.leader != NO_NODE and not self.raft.leading
        if not (follows and CANNOT_APPLY & self.health.conditions.keys()):
            self._cannot_apply_since = None
        elif self._cannot_apply_since is None:
            self._cannot_apply_since = self.clock.seconds()

    def _current_tick(self) -> int:
        """The time on this member's clock, in ticks."""
        return round(self.clock.seconds() / self.settings.tick)

    def _is_behind(self) -> bool:
        if self._lag.is_behind and self.raft.leader != NO_NODE:
            return True
        since = self._cannot_apply_since
        patience = BEHIND_PATIENCE * self.settings.election_timeout
        return since is not None and since <= self.clock.seconds() - patience

    def refresh(self) -> None:
        """
        Recompute this member's health conditions (such as a hung disk), log the
        changes, and give up leadership if a new condition requires that.
        """
        if self._halted_for is not None:
            return
        before, found = self.health.conditions, dict(self._conditions())
        if not (before or found):
            return
        self.health.update(found)
        for condition, level in _LEVELS.items():
            # A founder serves nothing, so its log must say what it waits for now.
            is_reworded = condition is Condition.HELD_BACK and (
                found.get(condition) != before.get(condition)
            )
            if condition in found and (condition not in before or is_reworded):
                log.emit(level, "{what}", what=found[condition])
            elif condition in before and condition not in found:
                log.info("the condition {name} has ended", name=condition.value)
        begun = found.keys() - before.keys()
        if begun and not self.health.allows(Ability.REPLICATE):
            # Step down instead of transferring leadership: a transfer would need this
            # member's log.
            self.raft.step_down()
            self.raft.forget_leader()

    def _conditions(self) -> Iterator[tuple[Condition, str]]:
        if not self.has_caught_up:
            yield from self._conditions_of_start()
        if self.raft.leader == NO_NODE:
            yield Condition.NO_LEADER, "this member knows no leader"
        if self.is_leaving():
            yield Condition.LEAVING, "this member was removed from the cluster"
        own = self.store.members.get(self.raft.node_id)
        if own is not None and own.learner and not own.replica:
            yield Condition.JOINING, "this member has joined, and does not vote yet"
        if self.has_old_format():
            yield Condition.OLD_FORMAT, "another member may run too old a release"
        yield from self._conditions_of_disk()
        if self._is_behind():
            yield (
                Condition.BEHIND,
                self._with_progress(
                    "this member does not keep up with the cluster: it ends watches,"
                    " and refuses linearizable reads and backups, until it does"
                ),
            )
        yield from self._conditions_of_data()

    def _conditions_of_start(self) -> Iterator[tuple[Condition, str]]:
        store = self.store
        left = self._replay_until - store.applied_index
        if left > 0:
            yield (
                Condition.REPLAYING,
                f"this member is replaying its log: {left} entries are left",
            )
        elif not store.applied_index:
            yield (
                Condition.REPLAYING,
                self._with_progress("this member has joined, and has no data yet"),
            )
        # A restored store is at the same index, but has a later revision.
        elif (
            store.applied_index == BOOTSTRAP_INDEX and store.revision <= FIRST_REVISION
        ):
            yield (
                Condition.REPLAYING,
                self._with_progress(
                    "this member's data directory is new, and it has no data from a"
                    " leader yet"
                ),
            )
        yield Condition.CATCHING_UP, "this member has not caught up since its start"

    def _with_progress(self, text: str) -> str:
        progress = self.snapshot_progress()
        return text if progress is None else f"{text}; it is {progress}"

    def _conditions_of_disk(self) -> Iterator[tuple[Condition, str]]:
        if full := self.writer.full or self.disk.full:
            yield (
                Condition.NO_SPACE if self.writer.full is None else Condition.DISK_FULL,
                f"{full}; writes are refused until there is space again, so free some",
            )
        if self.disk.is_slow:
            yield (
                Condition.DISK_SLOW,
                f"the disk under {self.data.log.directory} is slow: a sync has taken"
                " longer than the election timeout of"
                f" {self.settings.election_timeout:g} s",
            )
        if self.disk.is_hung:
            yield (
                Condition.DISK_HUNG,
                f"the disk under {self.data.log.directory} has not responded for"
                f" {self.disk.stalled_for:.1f} s; check the disk",
            )
        if self.gate.stalled_seconds > STALL_PATIENCE * self.settings.election_timeout:
            yield (
                Condition.ENGINE_STALLED,
                f"the store in {self.store.engines.directory} has accepted no writes"
                f" for {self.gate.stalled_seconds:.0f} s, because its disk is too slow:"
                " check the disk, or write less",
            )

    def _conditions_of_data(self) -> Iterator[tuple[Condition, str]]:
        damage = self.store.engine.damage.reason
        if damage:
            yield (
                Condition.STORE_DAMAGED,
                f"this member's store is damaged, so it serves no clients: {damage}",
            )
        if self._missing_file is not None:
            yield (
                Condition.DATA_GONE,
                f"{self._missing_file} was deleted or moved, so this member no longer"
                " takes part in the cluster.  If it is the only member, save its data"
                " before you stop it (GET /_/snapshot?consistency=stale), and restore"
                " that backup once it has stopped.  Otherwise replace it (kvdbctl"
                " member replace ID)",
            )
        if why := self.why_held_back():
            yield Condition.HELD_BACK, why
        if peers := self.refused_by():
            yield (
                Condition.REFUSED,
                f"member {peers[0]} knows this member by an earlier data directory, so"
                " this member serves no clients and takes no part in the cluster. "
                " Check that its volume is mounted.  If it has lost its data, replace"
                " it (kvdbctl member replace ID), or restore a backup if most members"
                " have.  Otherwise check to which address the peer URL of member"
                f" {peers[0]} resolves",
            )
