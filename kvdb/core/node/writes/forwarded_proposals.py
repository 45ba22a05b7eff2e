"""
Proposals that other members have forwarded to this one, their leader.

They wait for the end of the turn, as this member's own do, and longer while another
membership change is in flight, or while the leader's links are full.

Rules:

* they are for the leader of one term, and dropped with that term: otherwise one could
  be applied after its proposer has given up;
* none is held longer than its proposer waits;
* full links hold none for all of that time.  Any of them may be an unlock, a renewal or
  a membership change, which must not be dropped for a bulk writer's sake;
* beyond a bound in bytes per proposer they are lost, as messages may be; a member that
  keeps to its quota (`kvdb.core.node.writes.proposals.MAX_PASSED_BYTES`) never reaches
  it;
* a proposal that this release cannot decode is dropped: in the log it would stop every
  member; so is one with more than a command may store (`kvdb.core.store.limits`).
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Sequence
from typing import Final

from attrs import define, field, frozen
from twisted.logger import Logger

from kvdb.core.node.writes.proposals import MAX_PASSED_BYTES
from kvdb.core.raft.confchange import as_v2, decode_conf_change
from kvdb.core.raft.config import ProposalDropped
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.codecs.command_codec import (
    UnknownCommand,
    decode_command,
    decode_member_change,
    split_commands,
)
from kvdb.core.store.limits import excess_of

log = Logger(namespace="kvdb.node")

MAX_FORWARDED_BYTES: Final = 4 * MAX_PASSED_BYTES
"""The most bytes of forwarded proposals that the leader holds for one follower, except
that one entry of any size is accepted.  It is several times what a follower may have in
flight (`MAX_PASSED_BYTES`), because a follower that reconnects, or whose clients time
out, stops counting what it has already forwarded and sends more."""

MAX_HELD_SHARE: Final = 0.75
"""The share of its time after which a forwarded proposal enters the log although the
leader's links are full.  The rest allows for other delays, such as a lagging store."""


def is_acceptable(entry: Entry) -> bool:
    """
    Whether a proposal that a follower has forwarded to the leader can be decoded and is
    within the size limits.  If not, the reason is logged.
    """
    try:
        if entry.type is EntryType.NORMAL:
            for encoded in split_commands(entry.data):
                excess = excess_of(decode_command(encoded)[1], encoded)
                if excess is not None:
                    raise ValueError(excess)
        else:
            decode_member_change(as_v2(decode_conf_change(entry)).context)
    except (UnknownCommand, ValueError) as error:
        log.warn(
            "dropped a proposal of another member, which may run another release:"
            " {reason}",
            reason=str(error),
        )
        return False
    return True


@frozen(slots=True)
class _Held:
    """
    A proposal that a follower has forwarded, waiting on the leader to be proposed.

    @ivar deadline: the time at which the follower stops waiting for the outcome.
    @ivar sender: the follower's member id.
    """

    deadline: float
    sender: int
    entry: Entry


@define(slots=True, eq=False)
class ForwardedProposals:
    """
    The leader's queue of the proposals that followers have forwarded to it.

    @ivar timeout: the seconds for which a follower waits for a proposal's outcome.
    @ivar term: the term in which the queued proposals may be proposed.
    @ivar size_bytes: the total size of the queued proposals.
    """

    timeout: float
    term: int = 0
    size_bytes: int = 0
    _held: deque[_Held] = field(factory=deque)
    _sizes: Counter[int] = field(factory=Counter)  # bytes held, by sender

    def __len__(self) -> int:
        return len(self._held)

    @property
    def waiting_since(self) -> float:
        """When the first of the queued proposals arrived; infinite if there is none."""
        return self._held[0].deadline - self.timeout if self._held else math.inf

    def keep(self, term: int) -> None:
        """Drop the queued proposals unless they were sent to the leader of `term`."""
        if term != self.term:
            self.clear()
            self.term = term

    def clear(self) -> None:
        """Drop all forwarded proposals, without notifying their senders."""
        self._held.clear()
        self._sizes.clear()
        self.size_bytes = 0

    def hold(self, now: float, sender: int, entries: Sequence[Entry]) -> None:
        """
        Queue the proposals that the member `sender` has forwarded.  Invalid ones, and
        those beyond `MAX_FORWARDED_BYTES`, are dropped.
        """
        for entry in entries:
            if not is_acceptable(entry):
                continue
            of_sender = self._sizes[sender]
            if of_sender and of_sender + entry.size > MAX_FORWARDED_BYTES:
                return
            # The encoded form has no valid index and term: drop it.
            bare = Entry(0, 0, entry.type, entry.data)
            self._put(_Held(now + self.timeout, sender, bare))

    def _put(self, held: _Held) -> None:
        self._held.append(held)
        self._sizes[held.sender] += held.entry.size
        self.size_bytes += held.entry.size

    def _remove_first(self) -> None:
        held = self._held.popleft()
        self._sizes[held.sender] -= held.entry.size
        self.size_bytes -= held.entry.size

    def expire(self, now: float) -> None:
        """
        Drop the forwarded proposals that have waited so long that the followers that
        sent them have timed out.
        """
        while self._held and self._held[0].deadline <= now:
            self._remove_first()

    def offer(
        self,
        propose: Callable[[Sequence[Entry]], None],
        now: float = 0.0,
        link_room: float = math.inf,
    ) -> None:
        """
        Pass the queued proposals to `propose`: consecutive commands together, and each
        membership change by itself.

        @param propose: raises `ProposalDropped` if it accepts no more now; the
            remaining proposals then stay queued.
        @param link_room: the bytes after which those proposals stay queued that have
            not yet waited for `MAX_HELD_SHARE` of their time at `now`.
        """
        overdue = now + (1 - MAX_HELD_SHARE) * self.timeout
        while True:
            batch: list[Entry] = []
            for held in self._held:
                is_change = held.entry.type is not EntryType.NORMAL
                if (is_change and batch) or (
                    link_room <= 0 and held.deadline > overdue
                ):
                    break
                batch.append(held.entry)
                link_room -= held.entry.size
                if is_change:
                    break
            if not batch:
                return
            try:
                propose(batch)
            except ProposalDropped:
                return
            for _ in batch:
                self._remove_first()
