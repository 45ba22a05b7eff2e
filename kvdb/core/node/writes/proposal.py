"""
One write on its way through the log, and how several share an entry.

Rule: proposals made together share as few entries as possible.  An entry is expensive
for the core, the log and the network, and a command in it is cheap.  But one that may
concern many keys has an entry to itself, since only then can it be prepared in slices.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Final

from attrs import define

from kvdb.common.tasks import Completion
from kvdb.core.node.writes.weighing import Weighing
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.codecs.command_codec import join_commands
from kvdb.core.store.commands import Command, Outcome

QUEUED: Final = 0
"""The value of a proposal's `term` while no leader has accepted the proposal."""
UNKNOWN: Final = 2**64
"""The value of a proposal's `term` if a snapshot replaced the store while the proposal
was in flight, so that it is unknown whether it was applied.  Only proposals of earlier
terms are retried, and this value exceeds every real term, so the proposal is never
applied twice."""

GATHERED_ENTRY_BYTES: Final = 8 << 10
"""The most bytes of commands that share one log entry; a single command may be larger.
This is enough to make the overhead of an entry small, and little enough that applying
the entry blocks the reactor only briefly.  Bytes of values count less; see
`VALUE_DISCOUNT`."""

VALUE_DISCOUNT: Final = 8
"""How many bytes of a value count as one towards `GATHERED_ENTRY_BYTES`.  Applying a
command only copies its values, whereas its other bytes stand for operations."""


class Priority(enum.IntEnum):
    """The queue in which a proposal waits.  Lower numbers go first."""

    LEASE_RENEWAL = 0
    OWN = 1
    UNLOCK = 2
    LARGE_UNLOCK = 3
    CLIENT = 4


LEASE_RENEWAL: Final = Priority.LEASE_RENEWAL
OWN: Final = Priority.OWN
UNLOCK: Final = Priority.UNLOCK
LARGE_UNLOCK: Final = Priority.LARGE_UNLOCK
CLIENT: Final = Priority.CLIENT


@define(slots=True, eq=False)
class Proposal:
    """
    A write or membership change whose caller waits for its outcome.

    @ivar queued_at: when it was submitted, from which the member's timeout counts.
    @ivar seconds: the time from then until its caller or the member gives up.
    @ivar data, size: the encoded command or membership change, and its length.
    @ivar reencode: if not None, a function that validates the proposal and encodes
        `data` again each time it is about to be handed to a leader.
    @ivar is_long: whether the command may be slow to apply, and so gets its own entry.
    @ivar value_bytes: how many bytes of `data` count less towards the size of an entry.
    @ivar preceding: encoded short commands that go before `data` in the same entry.
    @ivar work: what it takes of the `WriteWindow`.
    @ivar command: the command, if it may be an unlock.
    @ivar weighing: finds the work that `work` still lacks; None if it lacks none.
    @ivar has_left: whether its caller has left.
    @ivar mark: its position in the `WriteWindow`; 0 if it has never been in flight.
    @ivar term: the term whose leader accepted the proposal; `QUEUED` if none has yet;
        or `UNKNOWN` if the outcome can no longer be determined.
    @ivar quota_epoch: 0 unless the proposal was forwarded to the leader.  A follower
        restarts the count of its forwarded bytes at times, such as after reconnecting;
        this number says which count includes the proposal.
    """

    sequence: int
    caller: Completion[Outcome]
    queued_at: float
    seconds: float
    data: bytes
    size: int
    kind: EntryType
    reencode: Callable[[], bytes] | None
    is_long: bool
    value_bytes: int
    preceding: Sequence[bytes]
    priority: Priority
    work: int
    command: Command | None
    weighing: Weighing | None
    has_left: bool = False
    mark: int = 0
    term: int = QUEUED
    quota_epoch: int = 0


def entries_of(batch: Sequence[Proposal]) -> list[Entry]:
    """Put the proposals of a batch into as few entries as possible, in order."""
    if batch[0].kind is not EntryType.NORMAL:
        return [Entry(0, 0, batch[0].kind, batch[0].data)]
    entries: list[Entry] = []
    commands: list[bytes] = []
    size = 0
    for one in batch:
        length = one.size - one.value_bytes + one.value_bytes // VALUE_DISCOUNT
        if one.is_long:
            length = max(length, GATHERED_ENTRY_BYTES)
        if commands and size + length > GATHERED_ENTRY_BYTES:
            entries.append(Entry(0, 0, data=join_commands(commands)))
            commands, size = [], 0
        commands += one.preceding
        commands.append(one.data)
        size += length
    entries.append(Entry(0, 0, data=join_commands(commands)))
    return entries
