"""
The state machine: applies committed commands, and serves records.

The content of the engine, by the first byte of the key
(docs/internals/store-format.md):

=====================  ===========================================================
``k``                  `kvdb.store.keyspace`: current records
``v``, ``h``, ``b``    `kvdb.store.history`: replaced records, and events
``l``, ``a``           `kvdb.store.leases`: leases, and the keys attached to them
``u``, ``o``, ``ma``   `kvdb.store.accounts`: users and roles
``ml``                 `kvdb.store.alarms`
``i``, ``j``           `kvdb.store.idempotency`: outcomes for retries
``n``, ``r``, ``mc``   `kvdb.store.members`: current and former members
``mi``                 `kvdb.store.member_ids`: the form of member ids
``ms``                 `kvdb.store.store_state`: everything else
=====================  ===========================================================

`kvdb.store.pair_kinds` says what becomes of each kind when a whole store is copied or
checked.

Rules:

* the same entries give the same state and the same outcomes on every member, however
  they are batched;
* each batch includes the applied index, so after a crash the engine shows how far it
  got;
* a command that fails changes nothing and uses no revision; all changes of one command
  have one revision;
* a new value is written once: the record it replaces moves to the history;
* the store has the lowest format that can hold what was applied, so that an earlier
  release can continue with it (`kvdb.store.releases`).
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import islice
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.raft.confchange import Change, as_v2
from kvdb.raft.messages import NO_NODE, ConfChangeV2, ConfState, Entry
from kvdb.store.account_change import ChangeAccounts
from kvdb.store.accounts import AccountTable
from kvdb.store.alarms import AlarmTable
from kvdb.store.command_codec import (
    Envelope,
    MemberChange,
    decode_command,
    decode_member_change,
    decode_plain_put,
    split_commands,
)
from kvdb.store.commands import (
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
    ConditionKind,
    Delete,
    EndLease,
    GrantLease,
    Member,
    Outcome,
    OutcomeStatus,
    Put,
    Reason,
    RegisterInstance,
    RenewLease,
    RenewLeases,
    SetAlarm,
    SetMember,
)
from kvdb.store.engine.base import Engine, Engines
from kvdb.store.engine.batch import WriteBatch
from kvdb.store.etcd_snapshot import EtcdSnapshot
from kvdb.store.history import History
from kvdb.store.idempotency import IdempotencyTable, fingerprint, fingerprint_of_change
from kvdb.store.keyspace import Keyspace
from kvdb.store.leases import LeaseTable
from kvdb.store.member_ids import ROTATE_IDS, MemberIdForm
from kvdb.store.member_rules import TRANSIENT, refusal, update_refusal
from kvdb.store.members import MemberTable
from kvdb.store.pair_kinds import check_kinds, kind_of
from kvdb.store.record_codec import RECORD, encode_conf_state
from kvdb.store.releases import (
    ALARM_STOPS_GRANTS,
    FOUNDING_FORMAT,
    STORE_FORMATS,
    STRICT_COMPACTION,
    newest_format,
    since,
)
from kvdb.store.rolling_hash import RollingHash
from kvdb.store.snapshot import SnapshotReceiver, StoreSnapshot
from kvdb.store.store_reads import StoreReads
from kvdb.store.store_state import (
    BOOTSTRAP_INDEX,
    STATE_KEY,
    STORE_FORMAT,
    StoreFormatError,
    decode_state,
    encode_state,
)
from kvdb.store.transaction import Transaction
from kvdb.store.transactor import end_lease, transact

__all__ = [
    "BOOTSTRAP_INDEX",
    "Settled",
    "Store",
    "StoreFormatError",
]

FIRST_REVISION: Final = 1
"""The revision of a new, empty store, as in etcd: the first change has the next."""

MAX_CHANGES_AT_ONCE: Final = 4096
"""Pairs changed or compared after which `apply` stops at the end of an entry."""

_AT_ONCE: Final = 1000
"""Pairs removed in one write, when no client is waiting."""

_OUTCOME: Final = struct.Struct(">BQ")

Settled = tuple[int, int, Outcome]
"""Session and sequence number of a proposal, and its outcome."""


@frozen(slots=True)
class AppliedChange:
    """
    The result of a membership change.

    @ivar record: its context.
    @ivar changed: whether it has now changed the membership.
    """

    record: MemberChange
    outcome: Outcome
    changed: bool

    @property
    def settled(self) -> Settled:
        """The outcome for the proposer."""
        return self.record.session, self.record.sequence, self.outcome


@define(slots=True, eq=False)
class Store(StoreReads):
    """
    @ivar applied_index: of the last entry applied; 0 for none.
    @ivar cluster_id: 0 while nothing is applied.
    @ivar rolling_hash: hashes of the applied state.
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

    @classmethod
    def open(cls, engines: Engines) -> Store:
        """
        Open the store in the current engine.

        @raise StoreFormatError: a later release wrote it.
        """
        store = cls(engines)
        store._load(engines.open())
        return store

    @staticmethod
    def _read_state(engine: Engine) -> tuple[int, ...] | None:
        """
        The store's own state in an engine, if there is any.

        @raise StoreFormatError: a later release wrote it.
        """
        data = engine.get(STATE_KEY)
        state = None if data is None else decode_state(data)
        check_kinds(engine)
        return state

    def _load(self, engine: Engine) -> None:
        self._batch = WriteBatch(engine)
        state = self._read_state(engine)
        revision = 0
        if state is not None:
            self.format_version, index, term, cluster, revision = state[:5]
            compacted, swept, first, next_, written = state[5:]
            self.applied_index, self.applied_term = index, term
            self.cluster_id = cluster
            self._history = History(compacted, swept, written)
            self._outcomes = IdempotencyTable(first, next_)
        self._members = MemberTable.load(engine, self.format_version)
        self.leases = LeaseTable.load(engine)
        self.alarms = AlarmTable.load(engine)
        self.accounts = AccountTable.load(engine)
        self._keys = Keyspace(
            self._batch, self._history, self.leases, self.rolling_hash, revision
        )
        self._durable_index = self._flush_index = self.applied_index
        self.flushing = False
        self.rolling_hash.begin(self.applied_index)

    @property
    def members(self) -> Mapping[int, Member]:
        """By id, in order of ids; see `MemberTable.by_id`."""
        return self._members.by_id

    @property
    def former_urls(self) -> set[tuple[int, str]]:
        """See `MemberTable`."""
        return self._members.former_urls

    @property
    def id_form(self) -> MemberIdForm:
        """The form in which clients of etcd see member ids."""
        return self._members.id_form

    @property
    def removed(self) -> AbstractSet[int]:
        """Ids of former members."""
        return self._members.removed

    @property
    def conf_state(self) -> ConfState:
        """The voters and the learners."""
        return self._members.conf_state

    def bootstrap(self, cluster_id: int, members: Sequence[Member]) -> None:
        """
        Set the initial state of a new cluster, the same on every member, as if it came
        from a snapshot at index 1.
        """
        assert self.applied_index == 0, "bootstrap of a store that is not empty"
        self.cluster_id = cluster_id
        self._keys.revision = FIRST_REVISION
        self._begin_with(members)

    def begin_anew(
        self, cluster_id: int, members: Sequence[Member], revision: int
    ) -> bool:
        """
        Turn what was taken over from another cluster (`kvdb.store.pair_kinds`) into the
        initial state of a new one, at index 1 and term 1.

        @param revision: the new cluster's first one; all history up to it counts as
            compacted, so that clients that watched the other cluster are notified that
            they missed something.
        @return: whether users and roles were disabled, as there was no user `root`.
        """
        assert revision >= self.revision, "the revision decreases"
        assert not self.members, "the membership of another cluster was taken over"
        self.cluster_id = cluster_id
        self._keys.revision = self._history.compacted = revision
        self._history.swept = revision
        self._history.written = 0
        was_locked = self.accounts.open_if_locked(self._batch)
        after = b"a"
        while stray := list(islice(self.leases.stray(self.engine, after), _AT_ONCE)):
            self._batch.changes.update(dict.fromkeys(stray))
            self._batch.write()
            after = stray[-1]
        self._begin_with(members)
        return was_locked

    def _begin_with(self, members: Sequence[Member]) -> None:
        if len(members) > 1:
            # Other founders may run another release, and must arrive at the same state.
            self.format_version = FOUNDING_FORMAT
            self.id_form.expect_rotation()
        else:
            self.format_version = STORE_FORMAT
            self.id_form.apply(self._batch, ROTATE_IDS, STORE_FORMAT)
        voters = tuple(sorted(member.id for member in members))
        self._members.begin(self._batch, members, ConfState(voters))
        self._finish(BOOTSTRAP_INDEX, 1)
        self.engine.flush()
        self._durable_index = self._flush_index = BOOTSTRAP_INDEX
        self.rolling_hash.begin(BOOTSTRAP_INDEX)

    def close(self) -> None:
        """Close the store; what was not flushed is in the Raft log."""
        self.engine.close()

    @property
    def size_bytes(self) -> int:
        """Approximate size of the engine's content."""
        return self.engine.size_bytes

    @property
    def unflushed_bytes(self) -> int:
        """Approximate size of the content that still needs disk space."""
        return self.engine.unflushed_bytes

    # Applying.

    def apply(self, entries: Sequence[Entry]) -> list[Settled]:
        """
        Apply committed entries, in order; return the outcome of each command.

        It stops early, at the end of an entry, if the entries have changed more than
        `MAX_CHANGES_AT_ONCE`: `applied_index` tells how far it got.

        @raise UnknownCommand: a later release wrote an entry.
        """
        settled: list[Settled] = []
        index = self.applied_index
        term = self.applied_term
        rolling_hash = self.rolling_hash
        keys, changes = self._keys, self._batch.changes
        current, put = keys.current, keys.put
        accounts = self.accounts.state
        alarms = self.alarms.active
        keys.compared = 0
        for entry in entries:
            if len(changes) + keys.compared > MAX_CHANGES_AT_ONCE:
                break
            index += 1
            assert entry.index == index, f"entry {entry.index} applied as {index}"
            term = entry.term
            commands = split_commands(entry.data)
            puts = list(map(decode_plain_put, commands))
            if len(puts) > 1:
                keys.read_ahead([b"k" + put[3] for put in puts if put is not None])
            for data, plain in zip(commands, puts, strict=True):
                if plain is not None and not alarms:
                    session, sequence, time_ms, key, value, kind, wanted = plain
                    record = current(b"k" + key)
                    failure = _failure(kind, wanted, record) if kind else None
                    outcome = failure or put(key, value, 0, time_ms, record)
                    if kind:
                        rolling_hash.fold(
                            _OUTCOME.pack(outcome.status, outcome.revision)
                        )
                else:
                    envelope, command = decode_command(data)
                    session, sequence = envelope.session, envelope.sequence
                    if self.format_version < STORE_FORMAT:
                        needed = newest_format(STORE_FORMATS, since(command))
                        self.format_version = max(self.format_version, needed)
                    outcome = self._carry_out(command, envelope, entry)
                    rolling_hash.fold(_hashed(outcome))
                settled.append((session, sequence, outcome))
            self._history.end_entry(self._batch, keys.revision)
            rolling_hash.ended(index)
        self._finish(index, term)
        if self.accounts.state is not accounts:
            self.accounts_changed()
        return settled

    def _finish(self, index: int, term: int) -> None:
        """Write the batch, with the new applied index."""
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
        self._batch.write()

    def _carry_out(self, command: Command, envelope: Envelope, entry: Entry) -> Outcome:
        if not isinstance(command, Put | Delete | Transaction):
            return self._carry_out_other(command, envelope.time_ms, entry)
        token = command.idempotency_key
        if not token:
            return self._write(command, envelope.time_ms)
        mark = fingerprint(envelope)
        known = self._outcomes.known(self._batch, token, mark)
        if known is not None:
            return known
        outcome = self._write(command, envelope.time_ms)
        if outcome.reason is not Reason.ALARM:  # which may pass
            self._outcomes.remember(self._batch, token, outcome, mark)
        return outcome

    def _carry_out_other(self, command: Command, time_ms: int, entry: Entry) -> Outcome:
        """Carry out a command without an idempotency key."""
        match command:
            case RenewLease():
                if self.leases.renew(self._batch, command.lease_id, entry.index):
                    return Outcome(OutcomeStatus.DONE)
                return Outcome(OutcomeStatus.NOT_FOUND)
            case RenewLeases():
                renew, batch = self.leases.renew, self._batch
                found = [renew(batch, one, entry.index) for one in command.lease_ids]
                return Outcome(OutcomeStatus.DONE, results=tuple(found))
            case GrantLease():
                if self.alarms.active and self.known_version >= ALARM_STOPS_GRANTS:
                    return Outcome(OutcomeStatus.REFUSED, reason=Reason.ALARM)
                return self.leases.grant(self._batch, command, entry.index)
            case EndLease():
                return end_lease(self._keys, command, time_ms)
            case AdvanceLeaseClock():
                if command.term != entry.term:
                    return Outcome(OutcomeStatus.CONDITION_FAILED)
                return self.leases.advance(self._batch, command.milliseconds)
            case Compact():
                return self._compact(command.revision)
            case AdvanceRevision():
                return self._advance(command.revision)
            case RegisterInstance():
                # The commands for member ids name no member, so their outcome is
                # NOT_FOUND, as in earlier releases, whose hashes must match ours.
                self.id_form.apply(self._batch, command, self.format_version)
                return self._members.register_instance(self._batch, command)
            case ChangeAccounts():
                return self.accounts.change(self._batch, command)
            case SetAlarm():
                return self.alarms.set(self._batch, command)
            case SetMember():
                refused = update_refusal(command, self.members)
                return refused or self._members.update(self._batch, command)
        raise AssertionError(f"{type(command)} has an idempotency key")

    def _write(self, command: Put | Delete | Transaction, time_ms: int) -> Outcome:
        if self.alarms.active and (
            isinstance(command, Put)
            or (isinstance(command, Transaction) and command.sets_keys)
        ):
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.ALARM)
        if isinstance(command, Put):
            return self._put(command, time_ms)
        if isinstance(command, Delete):
            return self._delete(command, time_ms)
        return transact(self._keys, command, time_ms, self.known_version)

    def _put(self, command: Put, time_ms: int) -> Outcome:
        current = self._keys.current(b"k" + command.key)
        condition = command.condition
        if failure := _failure(condition.kind, condition.revision, current):
            return failure
        if command.lease and not self.leases.is_usable(command.lease):
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.NO_LEASE)
        return self._keys.put(
            command.key, command.value, command.lease, time_ms, current
        )

    def _delete(self, command: Delete, time_ms: int) -> Outcome:
        current = self._keys.current(b"k" + command.key)
        condition = command.condition
        if failure := _failure(condition.kind, condition.revision, current):
            return failure
        if current is None:
            return Outcome(OutcomeStatus.NOT_FOUND)
        self._keys.remove(command.key, time_ms, current)
        return Outcome(OutcomeStatus.DONE, self.revision)

    # History.

    def _compact(self, revision: int) -> Outcome:
        if self.known_version < STRICT_COMPACTION:
            revision = max(self.compacted_revision, min(revision, self.revision))
        elif revision > self.revision:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.FUTURE_REVISION)
        elif revision <= self.compacted_revision:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.COMPACTED_REVISION)
        self._history.compact(revision)
        return Outcome(OutcomeStatus.DONE, revision)

    def _advance(self, revision: int) -> Outcome:
        if revision > self.revision:
            # The events of one pair have consecutive revisions.
            self._history.end_entry(self._batch, self.revision)
            self._keys.revision = revision
        if revision > self.compacted_revision:
            self._history.compact(revision)
        return Outcome(OutcomeStatus.DONE, revision)

    def compact_slice(self, max_events: int) -> bool:
        """
        Reclaim the space of about `max_events` discarded events, in whole entries.
        This does not affect reads.

        @return: whether any are left.
        """
        history = self._history
        if history.is_swept:
            return False
        history.sweep(self._batch, max_events)
        self._finish(self.applied_index, self.applied_term)
        return not history.is_swept

    def take_joined(self) -> int:
        """
        The number of changes applied since the last call in excess of one for each
        command.
        """
        joined, self._history.joined = self._history.joined, 0
        return joined

    def history_bytes(self) -> int:
        """Approximate size of the history that is kept, in bytes."""
        return self._history.size(self._batch)

    @property
    def deleted_bytes(self) -> int:
        """See `History.deleted`."""
        return self._history.deleted

    def discarded_bytes(self) -> int:
        """Approximate size of all history that was ever compacted, in bytes."""
        return self._history.written - self.history_bytes()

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
        Apply a committed membership change.  One that is invalid, or was applied
        before, is passed on without its node ids, and changes nothing.

        @param switch: puts the change into effect; returns the new membership.
        @raise UnknownCommand: the change was not encoded by kvdb.
        """
        assert index == self.applied_index + 1, f"change at {index} out of order"
        v2 = as_v2(change)
        record = decode_member_change(v2.context)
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
            nobody = tuple(evolve(one, node_id=NO_NODE) for one in v2.changes)
            conf_state = switch(evolve(v2, changes=nobody))
        if token and known is None and outcome.reason not in TRANSIENT:
            self._outcomes.remember(self._batch, token, outcome, mark)
        self.rolling_hash.fold(_hashed(outcome) + encode_conf_state(conf_state))
        self.rolling_hash.ended(index)
        self._members.set_conf_state(self._batch, conf_state)
        self._finish(index, term)
        return AppliedChange(record, outcome, changed)

    # Durability and snapshots.

    def begin_flush(self) -> None:
        """Start making everything applied durable in the engine."""
        self._flush_index = self.applied_index
        self.flushing = True
        self.engine.begin_flush()

    @property
    def durable_index(self) -> int:
        """What `poll_flush` last returned, without asking the engine again."""
        return self._durable_index

    def poll_flush(self) -> int:
        """The highest applied index known to be durable in the engine."""
        if self.flushing and self.engine.flushed():
            self._durable_index = self._flush_index
            self.flushing = False
        return self._durable_index

    def open_snapshot(self) -> StoreSnapshot:
        """The current state, to be streamed while the store continues to change."""
        return StoreSnapshot(
            self.engine.open_view(),
            self.applied_index,
            self.applied_term,
            self.conf_state,
        )

    def open_etcd_snapshot(self, room: Callable[[], int]) -> EtcdSnapshot:
        """
        The current keys and leases, to be streamed as a file of etcd.

        @param room: see `EtcdSnapshot`.
        """
        return EtcdSnapshot(
            self.engine.open_view(),
            self.engines,
            room,
            self.revision,
            self.applied_index,
            self.applied_term,
        )

    def receive_snapshot(self) -> SnapshotReceiver:
        """Start building a new store from a received snapshot."""
        return SnapshotReceiver(self.engines, self.engines.stage())

    def install(self, receiver: SnapshotReceiver) -> None:
        """
        Replace this store by one that was completely received.

        @raise DiskFull: there is no space for that; nothing was changed.
        """
        staged = receiver.finished
        self._read_state(staged)  # fails if a later release wrote it
        self.engines.switch(staged)
        receiver.hand_over()
        self._load(staged)
        self.accounts_changed()

    def digest(self) -> str:
        """
        A fingerprint of the whole content, to compare two members; equal once both have
        swept their discarded history.
        """
        digest = hashlib.sha256()
        for key, value in self.engine.scan(b"", b"\xff"):
            assert kind_of(key), "each pair has a kind"
            digest.update(struct.pack(">II", len(key), len(value)))
            digest.update(key)
            digest.update(value)
        return digest.hexdigest()


def _hashed(outcome: Outcome) -> bytes:
    """
    The part of an outcome that must be the same on all members: not the reason of a
    refusal, which a directory of an earlier release has in other words.
    """
    hashed = _OUTCOME.pack(outcome.status, outcome.revision)
    if outcome.results:
        hashed += struct.pack(f">{len(outcome.results)}I", *outcome.results)
    return hashed


def _failure(kind: int, revision: int, record: bytes | None) -> Outcome | None:
    """The outcome if a `Condition` does not hold for a key's record."""
    mod_revision = 0 if record is None else RECORD.unpack_from(record)[1]
    if kind == ConditionKind.REVISION:
        holds = mod_revision == revision != 0
    else:
        holds = not kind or (kind == ConditionKind.EXISTS) == (record is not None)
    return None if holds else Outcome(OutcomeStatus.CONDITION_FAILED, mod_revision)
