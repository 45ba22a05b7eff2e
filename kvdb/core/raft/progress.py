"""
A leader's view of one member's log.

The view is in one of three states::

    PROBE      the matching index is unknown: one message at a time
      |  ^
      |  | a rejection, or the member is unreachable
      v  |
    REPLICATE  it is known: messages are sent without waiting for responses
      |
      | the entries needed are compacted
      v
    SNAPSHOT   nothing is sent until the snapshot has arrived or failed

Rules: `match < next`; everything up to `match` is known to be durable on the member;
`next` is the next entry to send.
"""

from __future__ import annotations

import enum
from collections import deque

from attrs import define, field


class ProgressState(enum.Enum):
    """
    How a leader currently sends entries to a member: probing, streaming, or waiting for
    a snapshot to arrive.
    """

    PROBE = "StateProbe"
    REPLICATE = "StateReplicate"
    SNAPSHOT = "StateSnapshot"


@define(slots=True)
class Inflights:
    """
    The append messages in flight to one member: sent and not yet acknowledged, oldest
    first.

    @ivar size: limit on the number of messages in flight.
    @ivar max_bytes: limit on the entry data in flight, in bytes; 0 for no limit.
    @ivar full: whether either limit is reached.
    """

    size: int
    max_bytes: int = 0
    bytes: int = 0
    full: bool = False
    _window: deque[tuple[int, int]] = field(factory=deque)

    def add(self, index: int, size: int) -> None:
        """
        Record that an append message of `size` bytes, whose last entry is `index`, is
        in flight.
        """
        assert not self.full, "a message was sent although the window is full"
        self._window.append((index, size))
        self.bytes += size
        self.full = len(self._window) >= self.size or 0 < self.max_bytes <= self.bytes

    def free_to(self, index: int) -> None:
        """
        Forget the messages in flight whose entries are acknowledged up to `index`.
        """
        window = self._window
        while window and window[0][0] <= index:
            self.bytes -= window.popleft()[1]
            self.full = 0 < self.max_bytes <= self.bytes

    def reset(self) -> None:
        """Forget all messages in flight."""
        self._window.clear()
        self.bytes, self.full = 0, False

    def __len__(self) -> int:
        return len(self._window)


@define(slots=True)
class Progress:
    """
    What a leader knows about one member's log, and what it has sent to that member.

    @ivar sent_commit: the highest commit index that was sent.
    @ivar pending_snapshot: the index of the snapshot that is being sent.
    @ivar recent_active: whether the member was heard from since the leader's last
        quorum check.
    @ivar append_paused: nothing is sent until the member responds.
    @ivar match: the highest index known to be durable on the member.
    @ivar next: the index of the next entry to send.
    """

    match: int
    next: int
    inflights: Inflights
    is_learner: bool = False
    state: ProgressState = ProgressState.PROBE
    sent_commit: int = 0
    pending_snapshot: int = 0
    recent_active: bool = False
    append_paused: bool = False

    def copy(self) -> Progress:
        """
        Copy this `Progress`.  The copy shares `inflights` with the original, because
        both describe the same messages in flight.
        """
        return Progress(
            self.match,
            self.next,
            self.inflights,
            self.is_learner,
            self.state,
            self.sent_commit,
            self.pending_snapshot,
            self.recent_active,
            self.append_paused,
        )

    def _enter(self, state: ProgressState) -> None:
        self.append_paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.reset()

    def become_probe(self) -> None:
        """
        Start probing for the index up to which the member's log matches the leader's.
        After a snapshot, the probe starts just above the snapshot.
        """
        pending = self.pending_snapshot
        after_snapshot = self.state is ProgressState.SNAPSHOT
        self._enter(ProgressState.PROBE)
        self.next = self.match + 1
        if after_snapshot:
            self.next = max(self.next, pending + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """
        Start streaming the entries after `match` to the member, without waiting for
        responses.
        """
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """
        Stop sending entries to the member while the snapshot at `index` is in flight.
        """
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size: int) -> None:
        """Record that an append message of `count` entries was sent."""
        if self.state is ProgressState.REPLICATE:
            if count > 0:
                self.next += count
                self.inflights.add(self.next - 1, size)
            # With a full window, wait for a response.
            self.append_paused = self.inflights.full
        elif self.state is ProgressState.PROBE:
            if count > 0:
                self.append_paused = True
        else:
            raise AssertionError("entries were sent to a member that awaits a snapshot")

    def can_bump_commit(self, commit: int) -> bool:
        """
        Whether sending the commit index `commit` would let the member commit more
        entries.
        """
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def maybe_update(self, index: int) -> bool:
        """
        Record that the member has the entries up to `index`; return whether `match`
        advanced.
        """
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.append_paused = False
        return True

    def maybe_decrease(self, rejected: int, match_hint: int) -> bool:
        """
        Record that the member rejected an append after `rejected`, and that the logs
        may match at `match_hint`.

        @return: False if the response is stale.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, match_hint + 1), self.match + 1)
            self.append_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True

    @property
    def paused(self) -> bool:
        """
        Whether the leader must wait before it sends more append messages to this
        member.
        """
        return self.state is ProgressState.SNAPSHOT or self.append_paused

    def __str__(self) -> str:
        words = [f"{self.state.value} match={self.match} next={self.next}"]
        if self.is_learner:
            words.append("learner")
        if self.paused:
            words.append("paused")
        if self.pending_snapshot > 0:
            words.append(f"pendingSnap={self.pending_snapshot}")
        if not self.recent_active:
            words.append("inactive")
        if len(self.inflights) > 0:
            full = "[full]" if self.inflights.full else ""
            words.append(f"inflight={len(self.inflights)}{full}")
        return " ".join(words)


ProgressMap = dict[int, Progress]
