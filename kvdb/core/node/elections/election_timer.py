"""
The pace of a member's election timer on slow disks.

An election needs two syncs in a row: the candidate's own vote, and then the others'.
If those take longer than the election timeout, every election is abandoned before it
ends.  So a member that knows no leader holds its timer back in two ways:

* while its own vote is being synced, and then for as long as the others are likely to
  need for theirs;
* by a factor that doubles with each term that ends without a leader.  This covers
  voters that are slower, or farther away, than this member can tell.

Rules: a member that knows a leader is never held back, so the loss of a leader is
noticed as quickly as on fast disks.  Safety does not depend on any of this.
"""

from __future__ import annotations

from typing import Final

from attrs import define

VOTE_PATIENCE: Final = 2
"""For each tick that the sync of its own vote takes, a member waits this many more for
the votes of the others, whose syncs may first have to wait for another one."""

UNHURRIED_TERMS: Final = 2
"""How many terms may begin without a leader before the election timer slows down.  One
split vote is normal, and says nothing about the speed of the machines."""

MAX_STRETCH: Final = 8
"""The largest factor by which the election timer slows down, and the most election
timeouts for which a member waits for the syncs of the others."""


@define(slots=True, eq=False)
class ElectionTimer:
    """
    Decides which ticks of a member's clock count towards its election timeout.

    @ivar election_ticks: the ticks of an election timeout.
    @ivar led_term: the last term in which this member knew a leader, or the term in
        which it started.
    """

    election_ticks: int
    led_term: int
    _held_ticks: int = 0
    _skipped_ticks: int = 0

    @property
    def awaits_votes(self) -> bool:
        """Whether a slow sync suggests that the current election needs more time."""
        return self._held_ticks > 0

    def counts_tick(self, term: int, *, has_leader: bool, is_voting: bool) -> bool:
        """
        Note that a tick has passed, and return whether the Raft core should see it.

        @param is_voting: whether this member's term or vote is being synced.
        """
        if has_leader:
            self.led_term, self._held_ticks, self._skipped_ticks = term, 0, 0
            return True
        if is_voting:
            most = MAX_STRETCH * self.election_ticks
            self._held_ticks = min(self._held_ticks + VOTE_PATIENCE, most)
            return False
        if self._held_ticks:
            self._held_ticks -= 1
            return False
        failed = max(0, term - self.led_term - UNHURRIED_TERMS)
        self._skipped_ticks += 1
        if self._skipped_ticks < min(2 ** min(failed, MAX_STRETCH), MAX_STRETCH):
            return False
        self._skipped_ticks = 0
        return True
