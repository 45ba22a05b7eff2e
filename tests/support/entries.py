"""Log entries with commands and membership changes, and stores to apply them to."""

from __future__ import annotations

from typing import Final

from attrs import define

from kvdb.core.raft.messages import (
    NO_NODE,
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
)
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.codecs.command_codec import (
    Judged,
    encode_command,
    encode_member_change,
    join_commands,
    with_permit,
)
from kvdb.core.store.commands import Command, Member, Outcome
from kvdb.core.store.store import Store

SESSION: Final = 5
TIME_MS: Final = 1_700_000_000_000
FIRST: Final = Member(1, "http://a:1")


@define(slots=True)
class Permitted:
    """A command with a permit, which the functions here take in place of a command."""

    permit: Permit
    command: Command


def encoded(session: int, sequence: int, time_ms: int, command) -> bytes:
    """Like `encode_command`, also for a `Permitted`."""
    if not isinstance(command, Permitted):
        return encode_command(session, sequence, time_ms, command)
    data = encode_command(session, sequence, time_ms, command.command)
    return with_permit(data, command.permit)


def entry(index: int, command: Command | None) -> Entry:
    """A committed entry; empty for None."""
    data = b""
    if command is not None:
        made = encoded(SESSION, index, TIME_MS + index, command)
        data = join_commands([made])
    return Entry(1, index, data=data)


def together(index: int, *commands: Command) -> Entry:
    """A committed entry with several commands."""
    made = [
        encoded(SESSION, 100 * index + place, TIME_MS + index, command)
        for place, command in enumerate(commands)
    ]
    return Entry(1, index, data=join_commands(made))


def bootstrap(store: Store) -> None:
    """Bootstrap a cluster of one."""
    store.bootstrap(77, [FIRST])


def do(store: Store, *commands: Command) -> list[Outcome]:
    """Apply commands in one batch; return their outcomes."""
    first = store.applied_index + 1
    entries = [entry(first + place, one) for place, one in enumerate(commands)]
    outcomes = []
    for number, settled in enumerate(store.apply(entries)):
        session, sequence, outcome = settled
        assert (session, sequence) == (SESSION, first + number)
        outcomes.append(outcome)
    return outcomes


@define(slots=True)
class Changer:
    """Commits membership changes to a store, like a node."""

    store: Store

    def change(
        self,
        kind: ConfChangeType,
        node: int,
        url: str = "",
        token: bytes = b"",
        judged: Judged | None = None,
    ) -> Outcome:
        """Commit and apply a change; return the outcome."""
        context = encode_member_change(SESSION, 1, TIME_MS, node, url, token, judged)
        v2 = ConfChangeV2((ConfChangeSingle(kind, node),), context=context)
        return self.commit(v2, node)

    def commit(self, v2: ConfChangeV2, node: int) -> Outcome:
        """The same for a change that is already encoded."""
        store = self.store

        def switch(change: ConfChangeV2) -> ConfState:
            if not change.changes or change.changes[0].node_id == NO_NODE:
                return store.conf_state
            return changed(store.conf_state, change.changes[0].type, node)

        return store.apply_conf_change(store.applied_index + 1, 1, v2, switch).outcome


def changed(state: ConfState, kind: ConfChangeType, node: int) -> ConfState:
    """The membership after a simple change."""
    voters = set(state.voters) - {node}
    learners = set(state.learners) - {node}
    if kind is ConfChangeType.ADD_NODE:
        voters.add(node)
    elif kind is ConfChangeType.ADD_LEARNER_NODE:
        learners.add(node)
    return ConfState(tuple(sorted(voters)), tuple(sorted(learners)))
