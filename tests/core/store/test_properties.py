"""Properties for any sequence of commands."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvdb.common.key_range import KeyRange
from kvdb.core.store import idempotency
from kvdb.core.store.commands import (
    Command,
    Compact,
    Condition,
    ConditionKind,
    Delete,
    Outcome,
    OutcomeStatus,
    Put,
    Record,
)
from kvdb.core.store.errors import CompactedRevision
from kvdb.core.store.store import Store
from tests.core.store.suite import OnRocks, StoreTestCase
from tests.support.entries import bootstrap, do, together

DONE, NOT_FOUND = OutcomeStatus.DONE, OutcomeStatus.NOT_FOUND
FAILED, REFUSED = OutcomeStatus.CONDITION_FAILED, OutcomeStatus.REFUSED


COMMANDS = st.one_of(
    st.builds(
        Put,
        st.sampled_from([b"", b"a", b"a\0", b"a\0\xff", b"b"]),
        st.binary(max_size=3),
        st.builds(Condition, st.sampled_from(ConditionKind), st.integers(0, 8)),
        st.sampled_from([b"", b"", b"1", b"2", b"3"]),
    ),
    st.builds(
        Delete,
        st.sampled_from([b"", b"a", b"a\0", b"a\0\xff", b"b"]),
        st.builds(Condition, st.sampled_from(ConditionKind), st.integers(0, 8)),
        st.sampled_from([b"", b"", b"1", b"2", b"3"]),
    ),
    st.builds(Compact, st.integers(0, 12)),
)

PLAIN_PUTS = st.builds(Put, st.sampled_from([b"a", b"b", b"c"]), st.binary(max_size=3))

FEW = settings(deadline=None, max_examples=50, suppress_health_check=list(HealthCheck))


class Model:
    """A simple model of a store: a list of states, one per revision."""

    def __init__(self) -> None:
        self.states: list[dict[bytes, Record]] = [{}, {}]
        self.compacted = 0
        self.tokens: dict[bytes, tuple[object, Outcome]] = {}

    def apply(self, command: Command) -> Outcome:
        if isinstance(command, Compact):
            if not self.compacted < command.revision <= self.newest:
                return Outcome(REFUSED)
            self.compacted = command.revision
            return Outcome(DONE, self.compacted)
        assert isinstance(command, Put | Delete)
        token = command.idempotency_key
        if token in self.tokens:
            first, outcome = self.tokens[token]
            if first != normal(command):
                return Outcome(REFUSED)
            return outcome
        outcome = self.write(command)
        if token:
            self.tokens[token] = (normal(command), outcome)
            if len(self.tokens) > 2:
                del self.tokens[next(iter(self.tokens))]
        return outcome

    def write(self, command: Put | Delete) -> Outcome:
        state = dict(self.states[-1])
        current = state.get(command.key)
        at = current.mod_revision if current else 0
        holds = {
            ConditionKind.ALWAYS: True,
            ConditionKind.EXISTS: current is not None,
            ConditionKind.ABSENT: current is None,
            ConditionKind.REVISION: at == command.condition.revision and at > 0,
        }
        if not holds[command.condition.kind]:
            return Outcome(FAILED, at)
        revision = len(self.states)
        if isinstance(command, Put):
            created = current.create_revision if current else revision
            version = current.version + 1 if current else 1
            state[command.key] = Record(command.value, created, revision, version)
        elif current is None:
            return Outcome(NOT_FOUND)
        else:
            del state[command.key]
        self.states.append(state)
        return Outcome(DONE, revision)

    @property
    def newest(self) -> int:
        return len(self.states) - 1


def normal(command: Put | Delete) -> object:
    """A normal form, equal for equivalent commands."""
    condition = command.condition
    return (type(command), command.key, getattr(command, "value", b""), condition)


class PropertiesTests(StoreTestCase):
    """Properties for any sequence of commands."""

    def setUp(self):
        super().setUp()
        self.patch(idempotency, "MAX_IDEMPOTENCY_KEYS", 2)

    def fresh(self) -> Store:
        store = Store.open(self.make_engines())
        bootstrap(store)
        return store

    @FEW
    @given(st.lists(COMMANDS, max_size=20), st.data())
    @pytest.mark.slow
    def test_the_split_into_batches_does_not_matter(
        self, commands: list[Command], data: st.DataObject
    ) -> None:
        whole, split = self.fresh(), self.fresh()
        expected = do(whole, *commands)
        found: list[Outcome] = []
        rest = commands
        while rest:
            count = data.draw(st.integers(1, len(rest)))
            found += do(split, *rest[:count])
            rest = rest[count:]
        self.assertEqual(found, expected)
        if commands:
            self.assertEqual(split.digest(), whole.digest())
        whole.close()
        split.close()

    @FEW
    @given(st.lists(st.lists(st.one_of(PLAIN_PUTS, COMMANDS), max_size=9), max_size=4))
    @pytest.mark.slow
    def test_what_is_cached_does_not_matter(self, entries: list[list[Command]]) -> None:
        cached, read = self.fresh(), self.fresh()
        for index, commands in enumerate(entries, cached.applied_index + 1):
            read._keys.recent.clear()
            entry = together(index, *commands)
            self.assertEqual(read.apply([entry]), cached.apply([entry]))
        self.assertEqual(read.digest(), cached.digest())
        cached.close()
        read.close()

    @FEW
    @given(st.lists(COMMANDS, max_size=25), st.data())
    @pytest.mark.slow
    def test_the_store_equals_a_simple_model(
        self, commands: list[Command], data: st.DataObject
    ) -> None:
        store, model = self.fresh(), Model()
        for command in commands:
            [outcome] = do(store, command)
            expected = model.apply(command)
            self.assertEqual(
                (outcome.status, outcome.revision), (expected.status, expected.revision)
            )
            if data.draw(st.booleans()):
                store.compact_slice(data.draw(st.integers(1, 3)))
        self.check(store, model)
        while store.compact_slice(2):
            pass
        self.check(store, model)
        store.close()

    def check(self, store: Store, model: Model) -> None:
        self.assertEqual(store.revision, model.newest)
        self.assertEqual(store.compacted_revision, model.compacted)
        found = dict(store.range(KeyRange(b"", b"\xff"), 100))
        self.assertEqual(found, model.states[-1])
        for key in (b"", b"a", b"a\0", b"a\0\xff", b"b"):
            for revision in range(model.newest + 1):
                if revision < model.compacted:
                    self.assertRaises(CompactedRevision, store.get, key, revision)
                else:
                    self.assertEqual(
                        store.get(key, revision), model.states[revision].get(key)
                    )
        self.assertEqual(
            [revision for revision, _ in store.events(store.history_start)],
            list(range(max(model.compacted, 2), model.newest + 1)),
        )


class PropertiesOnRocksTests(OnRocks, PropertiesTests):
    """On the engine of real members."""
