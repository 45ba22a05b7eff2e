"""
Transactions, leases and ranges, held against a model that keeps every state.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import pytest
from attrs import define, field
from hypothesis import given, settings
from hypothesis import strategies as st

from kvdb.common.key_range import ALL_KEYS, KeyRange, one_key, with_prefix
from kvdb.core.raft.messages import Entry
from kvdb.core.store import transactor
from kvdb.core.store.codecs.command_codec import (
    UnknownCommand,
    decode_command,
    encode_command,
    join_commands,
)
from kvdb.core.store.codecs.record_codec import decode_record
from kvdb.core.store.commands import (
    Command,
    Compact,
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
    Reason,
    RenewLease,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import STORE_FORMAT
from kvdb.core.store.transaction import (
    MAX_CHANGED_KEYS,
    MAX_COMPARED_BYTES,
    MAX_DEPTH,
    Compare,
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Relation,
    Target,
    Transaction,
)
from tests.support.entries import bootstrap

KEYS = [b"a", b"a\0", b"a\0\xff", b"ab", b"b", b"b\xff", b"c"]

keys = st.sampled_from(KEYS)
values = st.sampled_from([b"", b"1", b"2", b"\xff"])
leases = st.sampled_from([0, 5, 6, 2**64 - 1])
ranges = st.one_of(
    keys.map(one_key),
    keys.map(with_prefix),
    st.tuples(keys, keys).map(lambda pair: KeyRange(*pair)),
    st.just(ALL_KEYS),
)
numbers = st.integers(-1, 12)
compares = st.one_of(
    st.builds(
        Compare,
        ranges,
        st.sampled_from([t for t in Target if t is not Target.VALUE]),
        st.sampled_from(Relation),
        numbers,
    ),
    st.builds(
        Compare, ranges, st.just(Target.VALUE), st.sampled_from(Relation), values
    ),
)
simple = st.one_of(
    st.builds(PutKey, keys, values, leases),
    st.builds(PutKey, keys, st.none(), st.one_of(st.none(), leases)),
    st.builds(DeleteKeys, ranges),
    st.builds(ReadAt, numbers),
)


def _transactions(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    steps = st.lists(inner, max_size=3).map(tuple)
    return st.builds(
        Transaction, st.lists(compares, max_size=2).map(tuple), steps, steps
    )


transactions = _transactions(st.recursive(simple, _transactions, max_leaves=4))
commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(Put, keys, values),
    transactions,
    st.builds(GrantLease, leases.filter(bool), st.just(30)),
    st.builds(RenewLease, leases.filter(bool)),
    st.builds(EndLease, leases.filter(bool)),
    st.builds(Compact, st.integers(1, 12)),
)

State = dict[bytes, tuple[bytes, int, int, int, int]]
"""Value, create revision, mod revision, version and lease of each key."""


@define
class Model:
    """@ivar states: by revision."""

    states: dict[int, State] = field(factory=lambda: {1: {}})
    leases: set[int] = field(factory=set)
    compacted: int = 0

    @property
    def revision(self) -> int:
        return max(self.states)

    def put(self, state: State, revision: int, step: PutKey) -> None:
        old = state.get(step.key)
        value = old[0] if step.value is None and old else step.value
        lease = old[4] if step.lease is None and old else step.lease
        assert value is not None and lease is not None
        create, version = (old[1], old[3]) if old else (revision, 0)
        state[step.key] = (value, create, revision, version + 1, lease)

    def holds(self, compare: Compare) -> bool:
        state = self.states[self.revision]
        found = [record for key, record in state.items() if key in compare.keys]
        rows: list[Any] = [*found] or [None]
        for record in rows:
            if compare.target is Target.VALUE:
                if record is None:
                    return False
                actual: Any = record[0]
            else:
                fields = record or (b"", 0, 0, 0, 0)
                index = {
                    Target.CREATE: 1,
                    Target.MOD: 2,
                    Target.VERSION: 3,
                    Target.LEASE: 4,
                }[compare.target]
                actual = fields[index]
                if compare.target is Target.LEASE and actual >= 2**63:
                    actual -= 2**64
            wanted: Any = compare.operand
            if not {
                Relation.EQUAL: actual == wanted,
                Relation.NOT_EQUAL: actual != wanted,
                Relation.GREATER: actual > wanted,
                Relation.LESS: actual < wanted,
            }[compare.relation]:
                return False
        return True

    def choose(self, txn: Transaction, results: list[int]) -> Iterator[Operation]:
        held = all(self.holds(compare) for compare in txn.compares)
        results.append(int(held))
        for step in txn.success if held else txn.failure:
            if isinstance(step, Transaction):
                yield from self.choose(step, results)
            else:
                yield step

    def fault(self, steps: Sequence[Operation]) -> bool:
        state = self.states[self.revision]
        puts = [step for step in steps if isinstance(step, PutKey)]
        if len({put.key for put in puts}) < len(puts):
            return True
        for step in steps:
            if isinstance(step, PutKey):
                if step.lease and step.lease not in self.leases:
                    return True
                if None in (step.value, step.lease) and step.key not in state:
                    return True
            elif isinstance(step, DeleteKeys):
                if any(put.key in step.keys for put in puts):
                    return True
            elif isinstance(step, ReadAt) and not (
                self.compacted <= step.revision <= self.revision
            ):
                return True
        return False

    def carry_out(self, command: Command) -> tuple[bool, tuple[int, ...]]:
        """Whether the command is done, and its results."""
        revision = self.revision + 1
        state = dict(self.states[self.revision])
        results: list[int] = []
        if isinstance(command, Put):
            self.put(state, revision, PutKey(command.key, command.value))
        elif isinstance(command, Transaction):
            steps = list(self.choose(command, results))
            if self.fault(steps):
                return False, ()
            for step in steps:
                if isinstance(step, PutKey):
                    self.put(state, revision, step)
                elif isinstance(step, DeleteKeys):
                    gone = [key for key in state if key in step.keys]
                    results.append(len(gone))
                    for key in gone:
                        del state[key]
        elif isinstance(command, GrantLease):
            if command.lease_id in self.leases:
                return False, ()
            self.leases.add(command.lease_id)
        elif isinstance(command, RenewLease):
            return command.lease_id in self.leases, ()
        elif isinstance(command, EndLease):
            if command.lease_id not in self.leases:
                return False, ()
            self.leases.remove(command.lease_id)
            for key in [k for k, r in state.items() if r[4] == command.lease_id]:
                del state[key]
        elif isinstance(command, Compact):
            if not self.compacted < command.revision < revision:
                return False, ()
            self.compacted = command.revision
        if state != self.states[self.revision]:
            self.states[revision] = state
        return True, tuple(results)


def new_store() -> Store:
    """A store in memory."""
    store = Store.open(MemoryEngines())
    bootstrap(store)
    return store


def apply(store: Store, *entries: Sequence[Command]) -> list[Outcome]:
    """Apply entries with these commands together."""
    first = store.applied_index + 1
    made = [
        Entry(
            1,
            first + number,
            data=join_commands(encode_command(1, 1, 5, one) for one in some),
        )
        for number, some in enumerate(entries)
    ]
    return [outcome for _, _, outcome in store.apply(made)]


def seen(store: Store, wanted: KeyRange, revision: int) -> State:
    """What the store has in a range at a revision."""
    view = store.open_range(revision)
    found = {}
    for key, data in view.scan(wanted):
        if not data:
            assert store.get(key, revision) is None
            continue
        record = decode_record(data)
        assert record == store.get(key, revision)
        found[key] = (
            record.value,
            record.create_revision,
            record.mod_revision,
            record.version,
            record.lease,
        )
    view.close()
    assert list(found) == sorted(found)
    return found


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(st.lists(st.lists(commands, min_size=1, max_size=3), max_size=6), ranges)
def test_the_store_does_what_the_model_does(
    entries: list[list[Command]], wanted: KeyRange
) -> None:
    store, model = new_store(), Model()
    outcomes = apply(store, *entries)
    for command, outcome in zip(
        [one for some in entries for one in some], outcomes, strict=True
    ):
        done, results = model.carry_out(command)
        assert (outcome.status is OutcomeStatus.DONE) == done, command
        assert outcome.results == results
    check(store, model, wanted)
    while store.compact_slice(2):
        pass
    check(store, model, wanted)
    # A store that is opened again has the same leases.
    again = Store.open(store.engines)
    assert again.leases.by_id == store.leases.by_id
    assert set(again.leases.by_id) == model.leases


def check(store: Store, model: Model, wanted: KeyRange) -> None:
    """Compare all states and changes that can be read."""
    assert store.revision == model.revision
    assert store.compacted_revision == model.compacted
    for revision in range(max(1, model.compacted), model.revision + 1):
        state = model.states[revision]
        expected = {key: one for key, one in state.items() if key in wanted}
        assert seen(store, wanted, revision) == expected
    current = model.states[model.revision]
    for lease in model.leases:
        attached = sorted(key for key, one in current.items() if one[4] == lease)
        assert list(store.leases.keys_of(store._batch, lease)) == attached
    told = list(store.events(max(model.compacted - 1, 0)))
    assert [revision for revision, _ in told] == [
        revision
        for revision in sorted(model.states)
        if revision >= max(model.compacted, 2)
    ]
    for revision, events in told:
        before, after = model.states[revision - 1], model.states[revision]
        changed = {
            key for key in {*before, *after} if before.get(key) != after.get(key)
        }
        assert {event.key for event in events} == changed
        assert len(events) == len(changed)
        for event in events:
            assert event.previous == before.get(event.key, (b"", 0, 0))[2]


@pytest.mark.slow
@given(transactions, st.binary(max_size=3))
def test_the_encoding_has_a_round_trip(transaction: Transaction, token: bytes) -> None:
    command = Transaction(
        transaction.compares, transaction.success, transaction.failure, token
    )
    data = encode_command(1, 2, 3, command)
    assert decode_command(data)[1] == command
    for end in range(25, len(data)):
        with pytest.raises(UnknownCommand):
            decode_command(data[:end])


def test_nesting_is_limited() -> None:
    deep = Transaction()
    for _ in range(MAX_DEPTH - 1):
        deep = Transaction(success=(deep,))
    assert decode_command(encode_command(1, 2, 3, deep))[1] == deep
    with pytest.raises(UnknownCommand):
        decode_command(encode_command(1, 2, 3, Transaction(success=(deep,))))


@pytest.fixture(params=[4, STORE_FORMAT])
def limited_store(request, monkeypatch) -> Store:
    """A store of either format whose limit on deletions is `MAX_CHANGED_KEYS`."""
    store = new_store()
    store.format_version = request.param
    if request.param == STORE_FORMAT:
        monkeypatch.setattr(transactor, "MAX_CHANGED_KEYS", 1)
        monkeypatch.setattr(transactor, "MAX_DELETED_KEYS", MAX_CHANGED_KEYS)
    return store


def test_one_transaction_deletes_a_limited_number_of_keys(limited_store: Store) -> None:
    store = limited_store
    many = [Put(b"k%04d" % number, b"v") for number in range(MAX_CHANGED_KEYS + 1)]
    apply(store, many)
    revision = store.revision
    [outcome] = apply(store, [Transaction(success=(DeleteKeys(ALL_KEYS),))])
    assert outcome == Outcome(OutcomeStatus.REFUSED, reason=Reason.TOO_MANY_KEYS)
    assert store.revision == revision
    part = KeyRange(b"k0001", None)
    [outcome] = apply(store, [Transaction(success=(DeleteKeys(part),))])
    assert outcome.results == (1, MAX_CHANGED_KEYS)
    assert store.revision == revision + 1


def test_deletions_of_the_same_keys_read_a_limited_number(limited_store: Store) -> None:
    store = limited_store
    apply(store, [Put(b"k%04d" % number, b"v") for number in range(100)])
    deletion = DeleteKeys(ALL_KEYS)
    most = MAX_CHANGED_KEYS // 100
    [outcome] = apply(store, [Transaction(success=[deletion] * (most + 1))])
    assert outcome.reason is Reason.TOO_MANY_KEYS
    [outcome] = apply(store, [Transaction(success=[deletion] * most)])
    assert outcome.results == (1, 100, *[0] * (most - 1))


def test_compares_of_ranges_read_a_limited_number_of_bytes() -> None:
    store = new_store()
    value = bytes(1 << 20)
    most = MAX_COMPARED_BYTES // len(value)
    apply(store, [Put(b"k%04d" % number, value) for number in range(most + 1)])
    for high, is_allowed in ((b"k%04d" % most, True), (None, False)):
        compare = Compare(KeyRange(b"k", high), Target.VERSION, Relation.EQUAL, 1)
        outcome = store.evaluate(Transaction([compare]))
        assert (outcome.status is OutcomeStatus.DONE) == is_allowed


def test_a_lease_with_many_keys_ends_in_parts(limited_store: Store) -> None:
    store = limited_store
    apply(store, [GrantLease(7, 30)])
    apply(
        store,
        [
            Put(b"k%04d" % number, b"v", lease=7)
            for number in range(MAX_CHANGED_KEYS + 1)
        ],
    )
    [outcome] = apply(store, [EndLease(7)])
    assert outcome.status is OutcomeStatus.UNFINISHED
    # Meanwhile it takes no keys, and cannot be renewed.
    renewed, put = apply(store, [RenewLease(7), Put(b"x", b"", lease=7)])
    assert renewed.status is OutcomeStatus.NOT_FOUND
    assert put.reason is Reason.NO_LEASE
    [outcome] = apply(store, [EndLease(7)])
    assert outcome.status is OutcomeStatus.DONE
    assert not list(store.range(ALL_KEYS, 1))
    assert not store.leases.by_id


def test_a_lease_that_was_renewed_does_not_end() -> None:
    store = new_store()
    apply(store, [GrantLease(7, 30)])
    seen = store.leases.by_id[7].renewed_index
    _, outcome = apply(store, [RenewLease(7), EndLease(7, seen)])
    assert outcome.status is OutcomeStatus.CONDITION_FAILED
    assert 7 in store.leases.by_id


def test_a_lease_granted_again_does_not_end_for_the_one_before() -> None:
    """The end was decided for a lease that has ended meanwhile."""
    store = new_store()
    apply(store, [GrantLease(7, 30)])
    decided = EndLease(7, store.leases.by_id[7].renewed_index)
    apply(store, [EndLease(7)], [GrantLease(7, 30)])
    [outcome] = apply(store, [decided])
    assert outcome.status is OutcomeStatus.CONDITION_FAILED
    assert 7 in store.leases.by_id


def test_a_retry_gets_the_results_of_a_transaction() -> None:
    store = new_store()
    command = Transaction(success=(DeleteKeys(one_key(b"a")),), idempotency_key=b"t")
    first, again = apply(store, [Put(b"a", b"1")], [command], [command])[1:]
    assert first == again
    assert first.results == (1, 1)


def test_a_long_history_of_one_key_is_skipped() -> None:
    store = new_store()
    apply(store, [Put(b"b", b"old")])
    old = store.revision
    for number in range(60):
        apply(store, [Put(b"a", b"%d" % number), Put(b"b", b"%d" % number)])
    assert list(seen(store, ALL_KEYS, old)) == [b"b"]
    assert seen(store, ALL_KEYS, old + 41)[b"a"][0] == b"20"
