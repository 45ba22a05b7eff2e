"""
Working time: a clock that stands still while the cluster cannot commit.

Leases are measured in it, because a client cannot renew a lease during an outage.

An applied entry proves that a majority was working.  While there are leases, the leader
commits an entry at least every `CLOCK_SECONDS`.  The time between two such proofs is
counted, unless this member lost contact with the leader, was itself paused, or waited
much longer than that.  Then only the time until the contact was lost is counted, and
the rest was an outage::

    real time      --proof---proof---x........outage........proof---proof-->
    working time   ==================                       ==============>

A leader that stays in contact, and only waits for a commit, counts a wait of up to 3 s
in full, or of up to 13 s if recent commits were slow too.

Rules:

* Working time never advances faster than real time, so a lease never ends early.
* Each proof advances it, so a lease ends however often the leader changes.
* Time since the last proof is provisional: it is taken back if it was an outage.
* Slow is not an outage.  One long wait for a commit cannot be told from a disk that
  hangs, but if commits are slow again and again, equally long waits are counted.
* Renewals wait behind an entry that takes long to apply.  So leases are extended after
  such an entry as after an outage, however short it was.
* A member that is cut off takes that for an outage.  When it catches up, the time that
  leaders have recorded in the log meanwhile is deducted from that outage.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.core.store.leases import MAX_CLOCK_STEP_MS

CLOCK_SECONDS: Final = 2.0
"""While leases exist, the leader commits an entry at least once in this many seconds,
to show that the cluster is available.  So when it becomes unavailable, leases age by at
most this much before their clock stops."""

LEAST_STEP_SECONDS: Final = 0.1
"""The seconds by which leases age between two applied entries even if the cluster was
unavailable in between, which normally stops their clock.  This ensures that leases
expire however often the leader changes."""

LONG_OUTAGE_SECONDS: Final = 3.0
"""If the cluster cannot commit for at least this many seconds, which is longer than an
ordinary election, leases are extended afterwards so that their clients can reconnect.
Clients get at least this long to reconnect, however short their TTL is."""

LONG_ENTRY_SECONDS: Final = 0.2
"""If applying one entry takes at least this many seconds, leases are extended so that
the renewals which have waited for it come first.  A shorter wait fits into the margin
that is added to every TTL."""

START_OUTAGE_SECONDS: Final = 30.0
"""How many seconds the cluster is assumed to have been unavailable if it had no leader
when this member started, since the member could not measure that time.  It determines
how far leases are extended so that their clients can reconnect."""

MAX_OUTAGES: Final = 16
"""The most periods of unavailability that a member remembers in order to extend leases
while their clients reconnect."""

RECENT_COMMITS: Final = 5
"""How many recent waits for a commit a member remembers, to tell a cluster that is
always slow from one that is unavailable."""

MAX_SLOW_SECONDS: Final = 10.0
"""The most seconds by which slow commits lengthen the gap between two applied entries
that still counts towards the age of leases."""


class Outage(NamedTuple):
    """
    A period in which the cluster could not commit, and that was so long that leases are
    extended afterwards to let their clients reconnect.

    @ivar ended: when the outage ended, in working time, a clock that stands still
        during outages.
    @ivar seconds: the length of the outage in real time.
    """

    ended: float
    seconds: float


def reconnect_deadline(outages: Iterable[Outage], ttl: float) -> float | None:
    """
    The working time until which the client of a lease with this TTL may still be
    reconnecting after `outages`; None if there were none.
    """
    # Clients wait longer between their attempts the longer an outage lasts.
    longest = max(ttl, LONG_OUTAGE_SECONDS)
    return max((one.ended + min(longest, one.seconds) for one in outages), default=None)


@define(slots=True, eq=False)
class RealTime:
    """
    The clock by which leases age in a database without replication: it simply follows
    real time.  The subclass `WorkingTime` stands still while a cluster cannot commit.

    @ivar interruptions: how often the clock has stood still, however briefly; always 0
        in this class.
    """

    clock: IReactorTime
    interruptions: int = field(default=0, init=False)

    def seconds(self) -> float:
        """
        The current time on the clock by which leases age.  In a cluster, the time since
        the last applied entry is provisional: it is taken back if it turns out that the
        cluster could not commit meanwhile.
        """
        return self.clock.seconds()

    def proven(self) -> float:
        """
        The time, on the clock by which leases age, up to which the cluster is known to
        have been able to commit, and so to renew leases.
        """
        return self.clock.seconds()

    def reconnect_until(self, ttl: float) -> float | None:
        """
        The time, on the clock by which leases age, until which the client of a lease
        with this TTL may still be reconnecting after the cluster was unavailable.  None
        if it has not been unavailable for long.
        """
        return None

    def progressed(self, *, was_expected: bool) -> None:
        """
        Record that entries were applied, which proves that the cluster can commit, so
        that clients can renew their leases.

        @param was_expected: whether there were leases since the previous entry.
            Without leases the leader commits nothing by itself, so a long wait was no
            outage.
        """

    def note_recorded(self, seconds: float) -> None:
        """
        Learn how many seconds leaders have recorded in the log as elapsed, up to the
        entries that were just passed to `progressed`.
        """


@define(slots=True, eq=False)
class WorkingTime(RealTime):
    """
    The clock by which leases age: it stands still while this member sees that the
    cluster cannot commit.

    @ivar election_timeout: the shortest time without a leader before an election.
    """

    election_timeout: float
    _is_running: bool = False
    _proven: float = 0.0
    # These three are in real time.
    _proved_at: float = 0.0
    _ticked_at: float = 0.0
    _heard_at: float = 0.0
    _is_interrupted: bool = False
    _outages: deque[Outage] = field(factory=lambda: deque(maxlen=MAX_OUTAGES))
    _has_ticked: bool = False  # since the last proof
    _unapplied_since: float | None = None  # in real time
    _commit_waits: deque[float] = field(
        factory=lambda: deque([0.0] * RECENT_COMMITS, maxlen=RECENT_COMMITS)
    )
    _slow_seconds: float = 0.0
    _applying_since: float | None = None  # in real time
    _recorded: float = math.inf  # by leaders in the log; unknown before the first proof
    # The lead of `_recorded` over `_proven` that the last outage can explain.
    _explained_lead: float = math.inf

    @property
    def _longest_wait(self) -> float:
        """
        The gap between two applied entries, in seconds, beyond which the cluster is
        taken to have been unavailable, so that most of the gap does not count towards
        the age of leases.
        """
        return CLOCK_SECONDS + self.election_timeout + self._slow_seconds

    def start(self, *, after_outage: bool) -> None:
        """
        Start the clock for leases, once this member has caught up after its start.

        @param after_outage: whether the cluster had no leader when this member started.
        """
        self._is_running, self._is_interrupted = True, False
        self._proved_at = self._ticked_at = self.clock.seconds()
        if after_outage:
            self._outages.append(Outage(self._proven, START_OUTAGE_SECONDS))

    def seconds(self) -> float:
        if not self._is_running:
            return self._proven
        waited = self.clock.seconds() - self._proved_at
        return self._proven + min(waited, self._longest_wait)

    def proven(self) -> float:
        return self._proven

    def reconnect_until(self, ttl: float) -> float | None:
        return reconnect_deadline(self._outages, ttl)

    def ticked(
        self,
        *,
        is_leading: bool,
        hears_leader: bool,
        has_unapplied: bool = False,
        is_applying: bool = False,
    ) -> None:
        """
        Record whether this member is the leader or has just heard from the leader.  If
        neither is true, the cluster may be unavailable, and this time will not count
        towards the age of leases.

        @param has_unapplied: whether this member's log has entries that wait to be
            committed or applied.
        @param is_applying: whether this member is in the middle of applying an entry.
        """
        now = self.clock.seconds()
        self._has_ticked = True
        if not has_unapplied:
            self._unapplied_since = None
        elif self._unapplied_since is None:
            self._unapplied_since = now
        if not is_applying:
            self._applying_since = None
        elif self._applying_since is None:
            self._applying_since = now
        if self._was_paused(now) or not (is_leading or hears_leader):
            self._is_interrupted = True
        elif not (is_leading or self._is_interrupted):
            # A leader does not count here: it notices late that its majority is gone.
            self._heard_at = now
        self._ticked_at = now

    def _was_paused(self, now: float) -> bool:
        """
        Whether this process seems to have been suspended: its timer has not fired for
        more than an election timeout.
        """
        return now - self._ticked_at > self.election_timeout

    def progressed(self, *, was_expected: bool) -> None:
        if not self._is_running:
            return
        now = self.clock.seconds()
        waited = now - self._proved_at
        lost_contact = self._is_interrupted or self._was_paused(now)
        if lost_contact or waited > self._longest_wait:
            worked = max(self._heard_at - self._proved_at, LEAST_STEP_SECONDS)
            worked = min(worked, waited, CLOCK_SECONDS)
            self._proven += worked
            self.interruptions += 1
            if was_expected and waited >= LONG_OUTAGE_SECONDS:
                self._remember(Outage(self._proven, waited))
                # One step may have been measured before the outage, or as it began.
                step = MAX_CLOCK_STEP_MS / 1000
                self._explained_lead = self._recorded + step - self._proven
        else:
            self._proven += waited
        applying = 0.0 if self._applying_since is None else now - self._applying_since
        if applying >= LONG_ENTRY_SECONDS:
            # This is no slow commit, or the next long entry would age leases by more
            # than the extension makes up for.
            self._remember(Outage(self._proven, applying))
        elif self._has_ticked and not lost_contact:
            # At most once in a tick: a slow commit is often applied in quick parts.
            since = self._unapplied_since
            self._note_commit_wait(0.0 if since is None else now - since)
        self._proved_at = self._ticked_at = now
        self._is_interrupted = self._has_ticked = False
        self._unapplied_since = self._applying_since = None

    def note_recorded(self, seconds: float) -> None:
        self._recorded = seconds
        missed = seconds - self._proven - self._explained_lead
        if missed <= 0:
            return
        # The cluster worked for so long without this member.  Left in the outage, that
        # time would extend a dead client's lease if this member became the leader.
        self._explained_lead += missed
        *earlier, last = self._outages
        self._outages.clear()
        self._outages.extend(Outage(one.ended - missed, one.seconds) for one in earlier)
        # The recorded time is too coarse to rule out a short outage.
        least = min(last.seconds, LONG_OUTAGE_SECONDS)
        self._outages.append(Outage(last.ended, max(last.seconds - missed, least)))

    def _note_commit_wait(self, seconds: float) -> None:
        """Adapt to a commit for which entries have waited `seconds` in the log."""
        self._commit_waits.append(seconds)
        # The longest wait may have been an outage, which must not excuse the next one.
        usual = sorted(self._commit_waits)[-2]
        # Twice that, since an entry may have to wait for an earlier entry's sync too.
        self._slow_seconds = min(2 * usual, MAX_SLOW_SECONDS)

    def _remember(self, outage: Outage) -> None:
        # An earlier outage that was no longer gives no client more time than this one.
        while self._outages and self._outages[-1].seconds <= outage.seconds:
            self._outages.pop()
        self._outages.append(outage)
