"""
The state machine: applies committed commands, and serves records.

The content of the engine, by the first byte of the key
(docs/internals/formats.md):

=====================  ===========================================================
``k``                  `kvdb.core.store.keyspace`: current records
``v``, ``h``, ``b``    `kvdb.core.store.history`: replaced records, and events
``l``, ``a``           `kvdb.core.store.leases`: leases, and the keys attached to them
``u``, ``o``, ``ma``   `kvdb.core.store.access.accounts`: users and roles
``ml``                 `kvdb.core.store.alarms`
``i``, ``j``           `kvdb.core.store.idempotency`: outcomes for retries
``n``, ``r``, ``mc``   `kvdb.core.store.membership.members`: current and former members
``mi``                 `kvdb.core.store.membership.member_ids`: the form of member ids
``mih``                `kvdb.core.store.log_checksum`: the applied entries' checksum
``ms``                 `kvdb.core.store.store_state`: everything else
=====================  ===========================================================

`kvdb.core.store.pair_kinds` says what becomes of each kind of record when a whole store
is copied or checked.  `kvdb.core.store.membership.founding` creates the initial state
of a new cluster.

Rules:

* the same entries give the same state and the same outcomes on every member, however
  the entries are batched;
* each batch includes the applied index, so after a crash the engine shows how far it
  got;
* an entry may take several calls of `apply`, but changes nothing before the last one
  (`kvdb.core.store.applying.preparation`);
* a command that fails changes nothing and uses no revision; all changes of one command
  have one revision;
* a new value is written once: the record it replaces moves to the history;
* the store has the lowest format that can hold what was applied, so that an earlier
  release can continue with it (`kvdb.core.store.releases`).
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.core.raft.confchange import Change, as_v2
from kvdb.core.raft.messages import NO_NODE, ConfChangeV2, ConfState, Entry
from kvdb.core.store.access.account_change import ChangeAccounts
from kvdb.core.store.access.accounts import AccountTable
from kvdb.core.store.access.first_enabling import forget_disabling
from kvdb.core.store.access.permit import VOID
from kvdb.core.store.addition import add
from kvdb.core.store.alarms import AlarmTable
from kvdb.core.store.applying.pace import Pace, Work
from kvdb.core.store.applying.preparation import Prepared, prepare, proposal_of
from kvdb.core.store.codecs.command_codec import (
    Envelope,
    MemberChange,
    UnknownCommand,
    decode_member_change,
)
from kvdb.core.store.codecs.record_codec import RECORD, encode_conf_state
from kvdb.core.store.commands import (
    Add,
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
    ConditionKind,
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    Member,
    Outcome,
    OutcomeStatus,
    Put,
    Reason,
    RecordVersion,
    RegisterInstance,
    RenewLease,
    RenewLeases,
    SetAlarm,
    SetMember,
    adds_data,
)
from kvdb.core.store.engine.base import (
    Engine,
    Engines,
    never_over,
)
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.history import History
from kvdb.core.store.idempotency import (
    IdempotencyTable,
    fingerprint,
    fingerprint_of_change,
)
from kvdb.core.store.keyspace import Keyspace
from kvdb.core.store.layout import CHECKSUM_KEY, RECORD_PREFIX, STATE_KEY
from kvdb.core.store.leases import LeaseTable
from kvdb.core.store.log_checksum import BEGIN_CHECKSUM, LogChecksum
from kvdb.core.store.membership.founding import (
    FIRST_REVISION,
    adopt_restored_data,
    record_founders,
)
from kvdb.core.store.membership.member_ids import ROTATION_FORMAT, MemberIdForm
from kvdb.core.store.membership.member_rules import TRANSIENT, refusal, update_refusal
from kvdb.core.store.membership.members import MemberTable
from kvdb.core.store.membership.replacements import Replacement
from kvdb.core.store.opening import released_on_error
from kvdb.core.store.pair_kinds import check_kinds, kind_of
from kvdb.core.store.ranges import block_cache
from kvdb.core.store.ranges.key_index import KeyIndex
from kvdb.core.store.releases import (
    ALARM_STOPS_GRANTS,
    FULL_SWEEP_FORMAT,
    LEASE_RESERVE,
    NEWEST_STORED_VERSION,
    REJOIN_VERSION,
    REPLICAS_VERSION,
    STORE_FORMATS,
    STRICT_COMPACTION,
    newest_format,
    since,
)
from kvdb.core.store.rolling_hash import RollingHash
from kvdb.core.store.snapshots.backup_view import BackupView
from kvdb.core.store.snapshots.etcd_snapshot import EtcdSnapshot
from kvdb.core.store.snapshots.snapshot import SnapshotReceiver, StoreSnapshot
from kvdb.core.store.store_reads import StoreReads
from kvdb.core.store.store_state import (
    BOOTSTRAP_INDEX,
    STORE_FORMAT,
    decode_state,
    encode_state,
)
from kvdb.core.store.transaction import Transaction
from kvdb.core.store.transactor import Plan, end_lease, transact

MAX_CHANGES_AT_ONCE: Final = 4096
"""
The number of commands and of changed or compared engine records after which
`Store.apply` by default returns at the end of an entry, so that one call stays short.
"""

_TEMPORARY: Final = (Reason.ALARM, Reason.TOO_MANY_LEASES, Reason.LEASE_EXISTS)
"""
The refusals of a write that are not stored under its idempotency key, because a retry
would then still be refused after the cause has gone.
"""

_OUTCOME: Final = struct.Struct(">BQ")

Settled = tuple[int, int, Outcome]
"""
The result of one applied command: the session (the id of the proposing member's run)
and the sequence number that together identify the proposal, and its outcome.
"""


@frozen(slots=True)
class AppliedChange:
    """
    The result of applying a membership change.

    @ivar record: the details of the change: which proposal it is, and which member it
        concerns.
    @ivar changed: whether the membership changed; false for a refusal or a retry.
    """

    record: MemberChange
    outcome: Outcome
    changed: bool

    @property
    def settled(self) -> Settled:
        """
        The outcome of the membership change, after the two numbers by which the
        proposer finds the waiting request: the id of its run (session), and a sequence
        number.
        """
        return self.record.session, self.record.sequence, self.outcome


@define(slots=True, eq=False)
class Store(StoreReads):
    """
    The replicated state of one member: applies committed entries, and serves reads.

    @ivar applied_index: the index of the last entry applied; 0 for none.
    @ivar cluster_id: the id of the cluster; 0 while nothing is applied.
    @ivar rolling_hash: the hashes of applied results, which members compare to detect
        divergence.
    @ivar advanced_to: the revision to which this process has last seen the store jump;
        0 for none.
    @ivar flushing: whether a flush that `begin_flush` started is in flight.
    @ivar time_limit: called when a slice of applying, reading, counting or sweeping
        begins, and returns a function that tells whether the slice must end.  It has no
        effect on any result.
    @ivar range_cache_bytes: the size of the cache of often read ranges.
    """

    engines: Engines
    applied_index: int = 0
    applied_term: int = 0
    cluster_id: int = 0
    flushing: bool = False
    _durable_index: int = 0
    _flush_index: int = 0
    _outcomes: IdempotencyTable = field(factory=IdempotencyTable)
    rolling_hash: RollingHash = field(factory=RollingHash)
    log_checksum: LogChecksum = field(factory=LogChecksum, init=False)
    time_limit: Callable[[], Callable[[], bool]] = field(
        default=lambda: never_over, init=False
    )
    range_cache_bytes: int = field(
        factory=lambda: block_cache.MAX_HOT_BYTES, kw_only=True
    )
    advanced_to: int = field(default=0, init=False)
    _pace: Pace = field(factory=Pace, init=False)
    _preparing: Work[Prepared] | None = field(default=None, init=False)

    @classmethod
    def open(cls, engines: Engines, range_cache_bytes: int | None = None) -> Store:
        """
        Open the store that is kept in the directory `engines`, in the storage engine
        that is marked as in use.  If that fails, the engine is closed again.

        @raise StoreFormatError: a later release wrote the store.
        """
        store = cls(engines)
        store.range_cache_bytes = range_cache_bytes or store.range_cache_bytes
        engine = engines.open()
        with released_on_error(engine):
            store._load(engine)
        return store

    @staticmethod
    def _read_state(engine: Engine) -> tuple[int, ...] | None:
        """
        Read the format version and the counters (applied index, revision and others) of
        the store in `engine`; None if the engine has no store yet.

        @raise StoreFormatError: a later release wrote the store.
        """
        data = engine.get(STATE_KEY)
        state = None if data is None else decode_state(data)
        check_kinds(engine)
        return state

    def _load(self, engine: Engine) -> None:
        """
        Switch to `engine`, and rebuild the tables that are kept in memory from it.
        """
        self._batch = WriteBatch(engine)
        self._preparing = None  # the snapshot covers that entry
        state = self._read_state(engine)
        revision = 0
        if state is not None:
            self.format_version, index, term, cluster, revision = state[:5]
            compacted, swept, first, next_, written = state[5:]
            self.applied_index, self.applied_term = index, term
            self.cluster_id = cluster
            self._history = History.load(self._batch, compacted, swept, written)
            self._outcomes = IdempotencyTable(first, next_)
        self._members = MemberTable.load(engine, self.format_version)
        self.leases = LeaseTable.load(engine)
        self.alarms = AlarmTable.load(engine)
        self.accounts = AccountTable.load(engine)
        keys = KeyIndex(
            self._batch,
            self._history,
            revision,
            self._begin_slice,
            self.range_cache_bytes,
        )
        self._keys = Keyspace(
            self._batch, self._history, self.leases, self.rolling_hash, keys, revision
        )
        self._durable_index = self._flush_index = self.applied_index
        self.flushing = False
        self.rolling_hash.begin(self.applied_index)
        self.log_checksum = LogChecksum.load(engine, self.applied_index)

    @property
    def members(self) -> Mapping[int, Member]:
        """
        The current members by id, in order of ids.  Each change of the membership or of
        a URL replaces the mapping, so callers can detect a change by identity.
        """
        return self._members.by_id

    @property
    def former_urls(self) -> set[tuple[int, str]]:
        """
        The (member id, peer URL) tuples of the peer URLs that members had before an
        update.  `kvdb.core.node.members.membership` empties the set when it has noted
        them.
        """
        return self._members.former_urls

    @property
    def id_form(self) -> MemberIdForm:
        """
        Whether member ids are shown to clients of etcd as they are, or with their bits
        rotated so that jq and JavaScript do not round them.
        """
        return self._members.id_form

    @property
    def removed(self) -> AbstractSet[int]:
        """The ids of members that were removed from the cluster."""
        return self._members.removed

    @property
    def replacements(self) -> Mapping[int, Replacement]:
        """By id, the removed members that were replaced for a loss of their data."""
        return self._members.replacements

    def has_no_data(self, last_index: int) -> bool:
        """
        Whether this store, with a log that ends at `last_index`, holds at most what the
        founder of an empty cluster starts with.
        """
        # A restored store is at the same index, but has a later revision.
        return (
            max(last_index, self.applied_index) <= BOOTSTRAP_INDEX
            and self.revision <= FIRST_REVISION
        )

    @property
    def conf_state(self) -> ConfState:
        """The ids of the voters and learners as of the last applied entry."""
        return self._members.conf_state

    def bootstrap(self, cluster_id: int, members: Sequence[Member]) -> None:
        """
        Create the initial state of a new, empty cluster.  Each of the initial `members`
        creates the same state, as if it came from a snapshot at index 1.
        """
        assert self.applied_index == 0, "bootstrap of a store that is not empty"
        self._keys.revision = FIRST_REVISION
        self._start_cluster(cluster_id, members)
        # Counting costs nothing now, and writes keep the index complete from here on.
        self.count_keys()

    def begin_anew(
        self,
        cluster_id: int,
        members: Sequence[Member],
        revision: int,
        *,
        keeps_history: bool = False,
    ) -> bool:
        """
        Turn data that was restored from another cluster (`kvdb.core.store.pair_kinds`)
        into the initial state of a new cluster, at index 1 and term 1.

        @param revision: the first revision of the new cluster.  All history up to that
            revision counts as compacted, so that clients that watched the other cluster
            learn that they missed changes.
        @param keeps_history: whether the history was restored too, and stays readable.
            `revision` must then be the store's revision.
        @return: whether users and roles were disabled, as there was no user `root`.
        """
        assert revision >= self.revision, "the revision decreases"
        assert not self.members, "the membership of another cluster was taken over"
        if keeps_history:
            assert revision == self.revision, "a gap in the history"
            was_locked = self.accounts.open_if_locked(self._batch)
        else:
            was_locked = adopt_restored_data(self._keys, self.accounts, revision)
        forget_disabling(self.accounts, self._batch)
        self._start_cluster(cluster_id, members)
        return was_locked

    def _start_cluster(self, cluster_id: int, members: Sequence[Member]) -> None:
        """Record a new cluster's id and members, and flush its initial state."""
        self.cluster_id = cluster_id
        self.format_version = record_founders(self._batch, self._members, members)
        self.log_checksum = LogChecksum(BOOTSTRAP_INDEX)
        self._write_batch(BOOTSTRAP_INDEX, 1)
        self.engine.flush()
        self._durable_index = self._flush_index = BOOTSTRAP_INDEX
        self.rolling_hash.begin(BOOTSTRAP_INDEX)

    def close(self) -> None:
        """
        Close the store's engine.  Changes that are not flushed can be applied again
        from the Raft log.
        """
        self.engine.close()

    @property
    def size_bytes(self) -> int:
        """Approximate size of the engine's content."""
        return self.engine.size_bytes

    @property
    def unflushed_bytes(self) -> int:
        """
        The approximate size of the writes that are only in memory, and will need disk
        space when the engine flushes.
        """
        return self.engine.unflushed_bytes

    # Applying.

    def apply(
        self, entries: Sequence[Entry], most_changes: int = MAX_CHANGES_AT_ONCE
    ) -> list[Settled]:
        """
        Apply committed entries in order, and return the outcome of each command.

        The method returns early once the commands and the records that they changed or
        compared are more than `most_changes`, or once the `time_limit` is reached.  The
        caller reads `applied_index` to learn which entries remain, and passes them
        again.  The first of them may be partly prepared (`is_preparing`).

        @raise UnknownCommand: a later release wrote an entry.
        """
        settled: list[Settled] = []
        index = self.applied_index
        term = self.applied_term
        rolling_hash = self.rolling_hash
        keys, batch = self._keys, self._batch
        current, put, honors = keys.current, keys.put, self.honors
        accounts = self.accounts.state
        alarms = self.alarms.active
        keys.compared = 0
        is_over = self._pace.is_over = self.time_limit()
        for entry in entries:
            if len(settled) + len(batch.changes) + keys.compared > most_changes:
                break
            if settled and is_over():
                break
            assert entry.index == index + 1, (
                f"entry {entry.index} applied as {index + 1}"
            )
            prepared = self._preparing or prepare(
                entry, keys, self._outcomes, self.known_version, self._pace, honors
            )
            if not isinstance(prepared, tuple):
                if (result := self._continue(prepared, index, term)) is None:
                    break
                prepared = result
            commands, plans = prepared
            index, term = entry.index, entry.term
            start = keys.revision if self.format_version >= FULL_SWEEP_FORMAT else None
            for permit, decoded in commands:
                if permit is not None and not honors(permit):
                    rolling_hash.fold(_hashed_part(VOID))
                    settled.append((*proposal_of(decoded), VOID))
                    continue
                match decoded:
                    case (envelope, command):
                        session, sequence = envelope.session, envelope.sequence
                        if self.format_version < STORE_FORMAT:
                            self._raise_format(since(command))
                        plan = next(plans, None)
                        outcome = self._apply_command(command, envelope, entry, plan)
                        rolling_hash.fold(_hashed_part(outcome))
                    case (session, sequence, time_ms, key, value, condition, revision):
                        # The fast path for the most frequent command, which avoids
                        # creating command objects.
                        record = current(RECORD_PREFIX + key)
                        failure = None
                        if alarms:
                            failure = Outcome(
                                OutcomeStatus.REFUSED, reason=Reason.ALARM
                            )
                        elif condition:
                            failure = _condition_failure(condition, revision, record)
                        outcome = failure or put(key, value, 0, time_ms, record)
                        # Members compare this hash, also during a rolling upgrade, so
                        # it must stay what earlier releases compute: they hash the
                        # outcome of a conditional or refused put, but not that of
                        # another one (0 is `ALWAYS`).  A difference would stop a
                        # healthy member as diverged.
                        if condition or alarms:
                            packed = _OUTCOME.pack(outcome.status, outcome.revision)
                            rolling_hash.fold(packed)
                settled.append((session, sequence, outcome))
            self._history.end_entry(batch, keys.revision, start)
            rolling_hash.ended(index)
            self.log_checksum.fold(index, term, entry.data)
            if batch.long_write is not None:
                break  # the next entry would not see it
        if self._preparing is None:
            self._write_batch(index, term)
        if self.accounts.state is not accounts:
            self.accounts_changed()
        return settled

    @property
    def is_preparing(self) -> bool:
        """Whether `apply` has begun to prepare the next entry, and has paused."""
        return self._preparing is not None

    def _continue(self, work: Work[Prepared], index: int, term: int) -> Prepared | None:
        """
        Run the `work` that prepares an entry; return None if the time is used up first.

        @param index: the index of the entry before it, which may be in the batch.
        @param term: the term of that entry.
        """
        self._preparing = None
        try:
            while True:
                next(work)
                if index != self.applied_index:
                    self._write_batch(index, term)
                if self._pace.is_over():
                    self._preparing = work
                    return None
        except StopIteration as end:
            prepared: Prepared = end.value
            return prepared

    def _raise_format(self, version: int) -> None:
        """
        Raise the format as far as an entry of the peer protocol `version` needs and no
        further, so that an earlier release can open the store for as long as possible.
        Every member raises it at the same entry.
        """
        needed = newest_format(STORE_FORMATS, version)
        self.format_version = max(self.format_version, needed)

    def _begin_slice(self) -> Callable[[], bool]:
        return self.time_limit()

    def _write_batch(self, index: int, term: int) -> None:
        """
        Write the pending changes to the engine atomically, with the new applied index.
        """
        self.applied_index = index
        self.applied_term = term
        self._batch.changes[STATE_KEY] = encode_state(
            self.format_version,
            index,
            term,
            self.cluster_id,
            self.revision,
            self._history.compacted,
            self._history.swept,
            self._outcomes.first,
            self._outcomes.next,
            self._history.written,
        )
        # A release that writes an older format would refuse the record.
        if self.format_version >= ROTATION_FORMAT:
            self.log_checksum.save(self._batch)
        self._batch.write()
        self._keys.index.end_batch()

    def _apply_command(
        self,
        command: Command,
        envelope: Envelope,
        entry: Entry,
        plan: Plan | Outcome | None,
    ) -> Outcome:
        """
        Apply one command.  A write whose idempotency key is already known is not
        applied again, and gets its first outcome.

        @param plan: what preparing has found for a long command; otherwise None.
        """
        if not isinstance(command, (Put, Delete, Transaction, Add)):
            if isinstance(command, EndLease):
                version = self.known_version
                return end_lease(self._keys, command, envelope.time_ms, version, plan)
            return self._apply_other_command(command, entry)
        token = command.idempotency_key
        if not token:
            return self._write(command, envelope.time_ms, entry.index, plan)
        mark = fingerprint(envelope)
        known = self._outcomes.known(self._batch, token, mark)
        if known is not None:
            return known
        outcome = self._write(command, envelope.time_ms, entry.index, plan)
        if outcome.reason not in _TEMPORARY:
            self._outcomes.remember(self._batch, token, outcome, mark)
        return outcome

    def _apply_other_command(self, command: Command, entry: Entry) -> Outcome:
        """Apply a command of a kind that cannot have an idempotency key."""
        match command:
            case RenewLease():
                if self.leases.renew(self._batch, command.lease_id, entry.index):
                    return Outcome(OutcomeStatus.DONE)
                return Outcome(OutcomeStatus.NOT_FOUND)
            case RenewLeases():
                renew, batch = self.leases.renew, self._batch
                found = [renew(batch, one, entry.index) for one in command.lease_ids]
                return Outcome(OutcomeStatus.DONE, results=tuple(found))
            case ForgetLeases():
                return self.leases.forget(self._batch, command.lease_ids)
            case GrantLease():
                # Old releases granted leases during an alarm, and their entries must
                # have the same outcome when a log or a backup is replayed.
                if self.alarms.active and self.known_version >= ALARM_STOPS_GRANTS:
                    return Outcome(OutcomeStatus.REFUSED, reason=Reason.ALARM)
                return self.leases.grant(
                    self._batch,
                    command,
                    entry.index,
                    may_use_reserve=self.known_version >= LEASE_RESERVE,
                )
            case RecordVersion():
                if command.version > NEWEST_STORED_VERSION:
                    raise UnknownCommand(
                        f"an entry requires peer protocol {command.version}: a later"
                        " release of kvdb wrote it.  Start this member with that"
                        " release"
                    )
                return Outcome(OutcomeStatus.DONE)  # `apply` has raised the format
            case AdvanceLeaseClock():
                # The time was measured by the leader of another term.  Counting it
                # could count an interval twice, and end leases early.
                if command.term != entry.term:
                    return Outcome(OutcomeStatus.CONDITION_FAILED)
                return self.leases.advance(self._batch, command.milliseconds)
            case Compact():
                return self._compact(command.revision)
            case AdvanceRevision():
                return self._advance_revision(command.revision)
            case RegisterInstance():
                # The commands for member ids name no member, so their outcome is
                # NOT_FOUND, as in earlier releases, whose hashes must match ours.
                self.id_form.apply(self._batch, command, self.format_version)
                if command == BEGIN_CHECKSUM:
                    self.log_checksum.value = 0
                return self._members.register_instance(self._batch, command)
            case ChangeAccounts():
                return self.accounts.change(self._batch, command)
            case SetAlarm():
                return self.alarms.set(self._batch, command)
            case SetMember():
                refused = update_refusal(command, self.members)
                return refused or self._members.update(self._batch, command)
        raise AssertionError(f"{type(command)} has an idempotency key")

    def _write(
        self,
        command: Put | Delete | Transaction | Add,
        time_ms: int,
        index: int,
        plan: Plan | Outcome | None,
    ) -> Outcome:
        """
        Apply a put, a delete, an addition or a transaction of the entry at `index`.
        While etcd's alarm `NOSPACE` is active, commands that can set a key are refused.
        """
        if self.alarms.active and adds_data(command):
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.ALARM)
        if isinstance(command, Put):
            return self._put(command, time_ms, index)
        if isinstance(command, Delete):
            return self._delete(command, time_ms)
        if isinstance(command, Add):
            return add(self._keys, command, time_ms, index)
        return transact(self._keys, command, time_ms, self.known_version, plan, index)

    def _put(self, command: Put, time_ms: int, index: int) -> Outcome:
        current = self._keys.current(RECORD_PREFIX + command.key)
        condition = command.condition
        if failure := _condition_failure(condition.kind, condition.revision, current):
            return failure
        if command.ttl:
            grant = GrantLease(command.lease, command.ttl)
            granted = self.leases.grant(self._batch, grant, index, is_unclaimed=True)
            if granted.status is not OutcomeStatus.DONE:
                return granted
        elif command.lease:
            if not self.leases.is_usable(command.lease):
                return Outcome(OutcomeStatus.REFUSED, reason=Reason.NO_LEASE)
            self.leases.claim(self._batch, command.lease)
        return self._keys.put(
            command.key, command.value, command.lease, time_ms, current
        )

    def _delete(self, command: Delete, time_ms: int) -> Outcome:
        current = self._keys.current(RECORD_PREFIX + command.key)
        condition = command.condition
        if failure := _condition_failure(condition.kind, condition.revision, current):
            return failure
        if current is None:
            return Outcome(OutcomeStatus.NOT_FOUND, absent_at=self.revision)
        self._keys.remove(command.key, time_ms, current)
        return Outcome(OutcomeStatus.DONE, self.revision)

    # History.

    def _compact(self, revision: int) -> Outcome:
        """Apply a `Compact` command, which discards the history before `revision`."""
        # Old releases clamped the revision instead of refusing it, and their entries
        # must have the same outcome when a log or a backup is replayed.
        if self.known_version < STRICT_COMPACTION:
            revision = max(self.compacted_revision, min(revision, self.revision))
        elif revision > self.revision:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.FUTURE_REVISION)
        elif revision <= self.compacted_revision:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.COMPACTED_REVISION)
        self._history.compact(revision)
        return Outcome(OutcomeStatus.DONE, revision)

    def _advance_revision(self, revision: int) -> Outcome:
        """
        Apply an `AdvanceRevision` command, which raises the store's revision to
        `revision` if it is lower, and compacts the history before `revision`.
        """
        if revision > self.revision:
            # The events in one engine record must have consecutive revisions, because
            # only the last revision is stored.  So finish the record before the gap.
            self._history.end_entry(self._batch, self.revision)
            self._keys.revision = self.advanced_to = revision
        if revision > self.compacted_revision:
            self._history.compact(revision)
        return Outcome(OutcomeStatus.DONE, revision)

    def compact_slice(
        self, max_events: int, is_over: Callable[[], bool] | None = None
    ) -> bool:
        """
        Delete about `max_events` already compacted put and delete events from the
        storage engine, to reclaim their space.  The events of one engine record are
        deleted together.  Reads are not affected.

        @param is_over: whether to stop early; by default the `time_limit` decides.
        @return: whether compacted events remain to be deleted.
        """
        if self.is_swept:
            return False
        history, is_over = self._history, is_over or self.time_limit()
        if not history.is_swept:
            history.sweep(self._batch, max_events, is_over=is_over)
            self._write_batch(self.applied_index, self.applied_term)
        if history.is_swept and self.format_version >= FULL_SWEEP_FORMAT:
            history.sweep_replaced(self._batch, max_events, is_over)
            self._batch.write()
        return not self.is_swept

    def take_joined(self) -> int:
        """
        Return and reset the number of key changes that shared their revision with an
        earlier change, as the second and later changes of a transaction do.  The caller
        uses the number to reclaim old history as fast as new history is written.
        """
        joined, self._history.joined = self._history.joined, 0
        return joined

    def history_bytes(self) -> int:
        """Approximate size of the history that is kept, in bytes."""
        return self._history.size(self._batch)

    @property
    def deleted_bytes(self) -> int:
        """
        The bytes of the keys and records that were deleted since the store was loaded.
        """
        return self._history.deleted

    @property
    def deleted_keys(self) -> int:
        """The number of keys that were deleted since the store was loaded."""
        return self._history.deleted_keys

    @property
    def deleted_key_bytes(self) -> int:
        """The bytes of the keys that `deleted_keys` counts, without their values."""
        return self._history.deleted_key_bytes

    @property
    def swept_records(self) -> int:
        """The past records of keys that were swept since the store was loaded."""
        return self._history.swept_records

    def discarded_bytes(self) -> int:
        """Approximate size of all history that was ever compacted, in bytes."""
        return self._history.written - self.history_bytes()

    def swept_bytes(self) -> int:
        """The part of `discarded_bytes` that has been deleted from the engine."""
        return self._history.swept_bytes(self._batch)

    def history_within(self, max_bytes: int) -> int:
        """The revision to compact to, to keep about `max_bytes` of history."""
        return self._history.within(self._batch, max_bytes)

    # Membership.

    def apply_conf_change(
        self,
        index: int,
        term: int,
        change: Change,
        switch: Callable[[ConfChangeV2], ConfState],
    ) -> AppliedChange:
        """
        Apply a committed membership change.  A change that is invalid, or is a retry,
        is still passed to Raft, but without its member ids, and so changes nothing.

        @param switch: applies a change to the Raft core, and returns the new
            membership.
        @raise UnknownCommand: the change was not encoded by kvdb.
        """
        assert index == self.applied_index + 1, f"change at {index} out of order"
        v2 = as_v2(change)
        record = decode_member_change(v2.context)
        if record.replica:
            self._raise_format(REPLICAS_VERSION)
        if record.replaces:
            self._raise_format(REJOIN_VERSION)
        token = record.idempotency_key
        mark = fingerprint_of_change(v2, record) if token else b""
        known = self._outcomes.known(self._batch, token, mark) if token else None
        outcome = known or refusal(
            index, v2, record, self.members, self.removed, self.conf_state
        )
        changed = outcome is None
        if outcome is None:
            conf_state = switch(v2)
            self._members.change(self._batch, v2.changes[0].type, record)
            outcome = Outcome(OutcomeStatus.DONE)
        else:
            # The Raft core must see every committed change.  It treats one that names
            # no member as a no-op.
            no_ops = tuple(evolve(one, node_id=NO_NODE) for one in v2.changes)
            conf_state = switch(evolve(v2, changes=no_ops))
        # A temporary refusal is not stored, so that a retry with the same idempotency
        # key is validated again.
        if token and known is None and outcome.reason not in TRANSIENT:
            self._outcomes.remember(self._batch, token, outcome, mark)
        self.rolling_hash.fold(_hashed_part(outcome) + encode_conf_state(conf_state))
        self.rolling_hash.ended(index)
        self.log_checksum.fold(index, term, v2.context)
        self._members.set_conf_state(self._batch, conf_state)
        self._write_batch(index, term)
        return AppliedChange(record, outcome, changed)

    # Durability and snapshots.

    def begin_flush(self) -> None:
        """Start making everything applied durable in the engine."""
        self._flush_index = self.applied_index
        self.flushing = True
        self.engine.begin_flush()

    @property
    def durable_index(self) -> int:
        """
        The highest applied index known to be durable, as of the last `poll_flush`.
        """
        return self._durable_index

    def poll_flush(self) -> int:
        """
        Check whether the flush in flight has finished, and return the highest applied
        index known to be durable in the engine.
        """
        if self.flushing and self.engine.flushed():
            self._durable_index = self._flush_index
            self.flushing = False
        return self._durable_index

    def open_snapshot(self, *, for_backup: bool = False) -> StoreSnapshot:
        """
        Open a snapshot of the current state, which can be streamed while the store
        continues to change.

        @param for_backup: leave out the history, and the key that signs tokens.
        """
        view = self.engine.open_view()
        return StoreSnapshot(
            BackupView(view) if for_backup else view,
            self.applied_index,
            self.applied_term,
            self.conf_state,
        )

    def open_etcd_snapshot(self, room: Callable[[], int]) -> EtcdSnapshot:
        """
        Open a snapshot of the keys, history, leases and accounts, to be streamed in the
        file format of etcd.

        @param room: returns the bytes of free space that may be used to sort the keys
            that are older than the history by revision, as etcd's format requires.
        """
        return EtcdSnapshot(
            self.engine.open_view(),
            self.engine.open_lookup(),
            self.engines,
            room,
            self.accounts.state,
            self.revision,
            self.compacted_revision,
            self.history_start,
            self.applied_index,
            self.applied_term,
        )

    def receive_snapshot(self) -> SnapshotReceiver:
        """Start building a new store from a received snapshot."""
        return SnapshotReceiver(self.engines, self.engines.stage())

    def install(self, receiver: SnapshotReceiver) -> None:
        """
        Replace the content of this store by a snapshot that was completely received.

        @raise DiskFull: the disk has no space for the switch; nothing was changed.
        """
        staged = receiver.finished
        self._read_state(staged)  # fails if a later release wrote it
        self.engines.switch(staged)
        receiver.hand_over()
        self._keys.index.close()
        self._load(staged)
        self.accounts_changed()

    def digest(self) -> str:
        """
        A SHA-256 of the engine's whole content, for comparing two members.  Members at
        the same index have equal digests once both have reclaimed their discarded
        history.
        """
        digest = hashlib.sha256()
        for key, value in self.engine.scan(b"", b"\xff"):
            assert kind_of(key), "each pair has a kind"
            if key == CHECKSUM_KEY:
                continue  # it describes the log, and earlier releases let it go stale
            digest.update(struct.pack(">II", len(key), len(value)))
            digest.update(key)
            digest.update(value)
        return digest.hexdigest()


def _hashed_part(outcome: Outcome) -> bytes:
    """
    The part of an outcome that goes into the hash that members compare to detect
    divergence.

    The reason of a refusal is left out.  Earlier releases stored it as text, so members
    may have different reasons for the same retried request.
    """
    hashed = _OUTCOME.pack(outcome.status, outcome.revision)
    if outcome.results:
        hashed += struct.pack(f">{len(outcome.results)}I", *outcome.results)
    return hashed


def _condition_failure(
    kind: int, revision: int, record: bytes | None
) -> Outcome | None:
    """
    The outcome of a write whose `Condition` does not hold for the key's encoded record;
    None if the condition holds.
    """
    mod_revision = 0 if record is None else RECORD.unpack_from(record)[1]
    if kind == ConditionKind.REVISION:
        holds = mod_revision == revision != 0
    else:
        holds = not kind or (kind == ConditionKind.EXISTS) == (record is not None)
    return None if holds else Outcome(OutcomeStatus.CONDITION_FAILED, mod_revision)
