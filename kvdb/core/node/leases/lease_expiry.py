"""
Ends leases that were not renewed, and abandoned ones beyond their limit.

Every member measures how long ago it applied the last renewal of each lease, in working
time (`kvdb.core.node.leases.working_time`), which stands still during an outage.  The
leader proposes the end of those whose time is over.

After an outage of `LONG_OUTAGE_SECONDS` or more, a lease lasts at least for its TTL or
the outage's length, whichever is less, and never for less than 3 s.  A leader that
started after the outage adds no time, and one that was behind when it began may add
only 3 s.  Under a leader that was absent, a lease ends within 5 s after its TTL, plus 2
s for each change of leader and a second for every 50,000 leases to review.  That bound
does not hold if commits take over 1.4 s.

Rules:

* No lease expires early: its time begins when the renewal is applied, so after the
  client asked for it; `GRACE_SECONDS` are added, as the client counts from the
  response; and the proposal counts only if the lease was not renewed since
  (`kvdb.core.store.transactor.end_lease`).
* The end of a lease is proposed only after an entry was applied when the lease was
  already over.  Otherwise a leader that has lost its majority without knowing it would
  put the end into its log, and commit it after the outage.
* After a long outage every lease lasts until its client has had time to reconnect, but
  all outages together extend it by at most its TTL and `CLOCK_SECONDS`.
* With a leader, and no long outage shortly before, a lease ends at most
  `GRACE_SECONDS`, two ticks and two commits late, unless it waits behind other expired
  leases (`kvdb.core.node.leases.expired_leases`).  Renewed leases do not count for
  that; followers look at them too, so that a new leader is not behind.
* Leases end in small batches, one after the other, so that clients' writes go between
  them.  While some wait, each new lease adds one to a batch: expiry keeps up with any
  rate of creation, except in an overload, where applying gets the CPU first.
* The ends of small leases share log entries, which makes each far cheaper.  An entry is
  applied without a pause, so it holds what the leader has counted in one turn of the
  reactor, up to `MAX_ENTRY_KEYS` and one more lease.  Keys that are attached after that
  count are deleted with it.
* Clients' writes wait for the ends that precede them in the log.  So leases with many
  keys end one after the other, `MAX_ENDING_KEYS` at a time, and may end later than
  that.  Leases with few keys do not wait for them, whatever their values.
* A member that restarts does not know when it applied a renewal before.  So the leader
  records at least every `CLOCK_SECONDS` how much working time has passed, if there are
  leases; by this clock of leases the member knows how old a renewal is at least.  A
  lease may then end later by `MAX_CLOCK_STEP_MS`, and by what was not recorded: up to
  `CLOCK_SECONDS` at each change of the leader.
* A lease that was over before its leader was elected ends `END_RETRY_SECONDS` later.
* A member that catches up, after a start, a partition or a lag, applies in a moment
  what took long.  The clock of leases then gains on its working time.  Once that could
  bring an expiry forward by `REVIEW_SECONDS`, it computes every expiry again.
* No time is recorded twice: a step begins where the leader's last one ended, or when it
  has applied an entry of its term, and counts only in such an entry.
* No time before a renewal was applied counts for it, except for one step.  So there is
  one step at a time, and the wait for its commit counts in the next one only as far as
  both together fit into `MAX_CLOCK_STEP_MS`.  Slow commits get shorter steps, so that
  no time is left out unless a commit takes about half of that maximum or more.

Declined: bounding the ends of leases, to protect renewals in a flood of grants.  Inside
the write window, or with a fixed bound, fewer than a tenth of the leases ended, and the
slowest renewal gained little.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Final

from attrs import Factory, define, field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvdb.common.lanes import Lane
from kvdb.common.tasks import detach
from kvdb.core.node.leases.expired_leases import ExpiredLeases
from kvdb.core.node.leases.working_time import CLOCK_SECONDS, RealTime
from kvdb.core.store.commands import (
    AdvanceLeaseClock,
    Command,
    EndLease,
    ForgetLeases,
    Outcome,
)
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.leases import MAX_ABANDONED_LEASES, MAX_CLOCK_STEP_MS, Lease
from kvdb.core.store.store import Store

GRACE_SECONDS: Final = 0.5
"""Seconds added to the TTL of every lease, so that it does not expire earlier than its
client expects.  The member counts the TTL from when it applies a renewal, but the
client counts from the later moment when it gets the response."""

MAX_ENDED_PER_TICK: Final = 100
"""The size of a batch of expired leases that the leader proposes to revoke.  The next
batch follows when this one is applied, or at the next tick if only its commit is slow.
A follower examines only so many expired leases in a tick."""

MAX_ENDING_KEYS: Final = 1000
"""The leader proposes the end of another large lease only while those that it has in
flight have fewer keys than this."""

SMALL_LEASE_KEYS: Final = 10
"""The most keys of a lease that ends without waiting for the ends of large leases."""

BYTES_PER_KEY: Final = 2 << 10
"""The bytes of values that count as one more key towards `MAX_ENTRY_KEYS`, because a
deleted value is copied to the history."""

MAX_ENTRY_KEYS: Final = 125
"""Once the ends of small leases in one log entry delete so many keys, the next end
begins another entry.  A lease without keys counts as one key."""

MAX_EXAMINED_PER_TICK: Final = 5000
"""The most leases that a member checks for expiry in one tick.  Most of those checked
turn out to have been renewed."""

END_RETRY_SECONDS: Final = 0.5
"""Seconds after which a follower checks an expired lease again, in case it has become
the leader and must end the lease."""

MAX_UNDER_WAY: Final = 1000
"""While the leader has so many proposals to revoke an expired lease in flight, it
begins no further batch.  New leases enlarge a batch to at most this number too."""

MAX_FORGOTTEN_AT_ONCE: Final = 250
"""The most abandoned leases that one command ends, so that it is quickly applied."""

MAX_FORGOTTEN_PER_TICK: Final = 4000
"""The most abandoned leases whose end the leader proposes in one tick, and has in
flight.  It is more than the writes of a tick can abandon one by one."""

MAX_NOTED_AT_ONCE: Final = 5000
"""The most new or changed leases whose expiry is scheduled in one reactor turn.  A
snapshot may bring very many at once."""

FIRST_STEP_SECONDS: Final = 0.25
"""The leader regularly records in the Raft log how much time has passed, so that the
age of leases survives restarts.  This is the delay in seconds before the first record
after an election or an outage.  The interval then doubles up to `CLOCK_SECONDS`; it
starts short so that leases age even if the cluster works only for moments."""

LEASE_POLL_SECONDS: Final = 60.0
"""The longest time between two checks of one lease for expiry.  It also bounds how long
the scheduled check of a lease that no longer exists stays in memory."""

REVIEW_SECONDS: Final = 0.25
"""The seconds by which a member may expect a lease to expire later than the time that
is recorded in the log implies.  Beyond that, it computes the expiry of all leases
again, `MAX_NOTED_AT_ONCE` in a tick.  With less, the jitter of commits would cause such
reviews."""

PROMPT_SECONDS: Final = 0.1
"""The seconds within which an `AdvanceLeaseClock` command, which records in the log how
much time has passed for leases, is normally applied.  So much of that wait is added to
the age of leases even after the longest step.  Must be less than `GRACE_SECONDS`, the
margin added to every TTL."""


@frozen(slots=True)
class _Due:
    """
    When a lease expires, as computed from its last renewal.

    @ivar renewed_index: the log index of that renewal.
    @ivar at: the time of the expiry in working time, a clock that stands still while
        the cluster cannot commit.  It excludes the extra time that clients get to
        reconnect after an outage.
    """

    renewed_index: int
    at: float


@define(slots=True, eq=False)
class LeaseExpiry:
    """
    Tracks when each lease expires, and revokes the expired ones while this member is
    the leader.

    @ivar write: proposes a command to the Raft log.
    @ivar write_together: proposes several commands in one log entry; None for a
        database without a log.
    @ivar time: the clock by which leases age.  In a cluster it stands still while no
        entry can be committed.
    @ivar is_store_busy: returns whether committed entries wait to be applied.
    """

    store: Store
    clock: IReactorTime
    write: Callable[[Command], Deferred[Outcome]]
    time: RealTime = field(
        default=Factory(lambda self: RealTime(self.clock), takes_self=True),
        kw_only=True,
    )
    write_together: Callable[[Sequence[Command]], Deferred[Outcome]] | None = field(
        default=None, kw_only=True
    )
    is_store_busy: Callable[[], bool] = field(default=lambda: False, kw_only=True)
    _due: dict[int, _Due] = field(factory=dict)
    _heap: list[tuple[float, int]] = field(factory=list)
    _next_check: dict[int, float] = field(factory=dict)  # the valid `_heap` item
    _ends_in_flight: int = 0  # of small leases
    _awaits_proof: bool = False  # a lease is over, unless there is an outage
    _term: int | None = None
    _interruptions: int = 0
    _step_began: float = 0.0  # in working time
    _stepped_at: float = 0.0  # in real time
    _step_seconds: float = FIRST_STEP_SECONDS
    _is_recording: bool = False
    _forgetting: int = field(default=0, init=False)  # leases, in flight
    _expired: ExpiredLeases = field(factory=ExpiredLeases, init=False)
    _allowance: int = field(default=0, init=False)  # what is left of the batch
    _large: ExpiredLeases = field(factory=ExpiredLeases, init=False)
    _ending_keys: int = field(default=0, init=False)  # of large leases, in flight
    _is_ending: bool = field(default=False, init=False)
    # While the clock of leases is at most this many seconds ahead of working time, it
    # implies no earlier expiry for any lease than `_due` has.
    _known_lead: float = field(default=math.inf, init=False)
    _review_from: int | None = field(default=None, init=False)  # the next lease's id
    _lane: Lane = field(init=False)  # for counting keys, which may be on the disk

    def __attrs_post_init__(self) -> None:
        self._lane = Lane(self.clock)

    def seconds_left(self, lease_id: int) -> float | None:
        """
        Seconds until a lease expires, without the margin that is added to every TTL
        (`GRACE_SECONDS`), or None if there is no lease with this id.
        """
        lease = self.store.leases.by_id.get(lease_id)
        if lease is None:
            return None
        due = self._due.get(lease_id)
        if due is None:
            return float(lease.ttl)
        left = self._extended(lease, due.at) - GRACE_SECONDS - self.time.seconds()
        return min(max(0.0, left), lease.ttl)

    def applied(self) -> None:
        """Schedule the expiry of the leases that newly applied entries have changed."""
        leases = self.store.leases
        if leases.by_id or leases.changed:
            self.time.progressed(was_expected=bool(self._due))
            self.time.note_recorded(leases.clock_ms / 1000)
            if leases.changed:
                self._schedule_changed(leases.changed)
            if self._awaits_proof:
                self._examine_due()
            if self._expired or self._large:
                self._end_expired(begins_batch=not self._ends_in_flight)

    def _schedule_changed(self, changed: dict[int, None]) -> None:
        leases = self.store.leases.by_id
        now = self.time.seconds()
        for _ in range(min(MAX_NOTED_AT_ONCE, len(changed))):
            lease_id, _ = changed.popitem()
            lease = leases.get(lease_id)
            if lease is None:
                self._due.pop(lease_id, None)
                self._next_check.pop(lease_id, None)
                continue
            if self._expired and lease_id not in self._due:
                self._allowance = min(self._allowance + 1, MAX_UNDER_WAY)
            self._schedule_check(lease_id, self._end_of(lease, now), now)

    def _end_of(self, lease: Lease, now: float) -> float:
        """
        Compute and remember when `lease` expires, without the extra time that clients
        get to reconnect after an outage.  `now` and the result are in working time, a
        clock that stands still while the cluster cannot commit.
        """
        left = lease.ttl - self.store.leases.ms_since_renewal(lease) / 1000
        at = self.time.proven() if lease.is_ending else now + left + GRACE_SECONDS
        known = self._due.get(lease.id)
        if known is not None and known.renewed_index == lease.renewed_index:
            at = min(at, known.at)
        self._due[lease.id] = _Due(lease.renewed_index, at)
        if not lease.is_ending:
            over_by_log = (lease.renewed_ms + MAX_CLOCK_STEP_MS) / 1000 + lease.ttl
            self._known_lead = min(self._known_lead, over_by_log + GRACE_SECONDS - at)
        return at

    def _review(self) -> None:
        """
        Compute the expiry of leases again, a page at a time, if the time recorded in
        the log shows that some are older than this member has measured.
        """
        leases, now = self.store.leases, self.time.seconds()
        if self._review_from is None:
            if leases.clock_ms / 1000 - now <= self._known_lead + REVIEW_SECONDS:
                return
            if self._term is None and self.is_store_busy():
                return  # for speed: the rest of the backlog would outdate the result
            self._review_from, self._known_lead = 0, math.inf
        page = leases.page(self._review_from, MAX_NOTED_AT_ONCE)
        for lease in page:
            self._schedule_check(lease.id, self._end_of(lease, now), now)
        self._review_from = page[-1].id + 1 if len(page) == MAX_NOTED_AT_ONCE else None

    def _extended(self, lease: Lease, at: float) -> float:
        """
        The expiry time `at` of `lease`, postponed if its client still needs time to
        reconnect after a recent outage.  Both times are in working time, a clock that
        stands still while the cluster cannot commit.
        """
        reconnected = self.time.reconnect_until(lease.ttl)
        if reconnected is None or lease.is_ending:
            return at
        # Without this bound, frequent outages would keep an abandoned lease for ever.
        latest = at + lease.ttl + CLOCK_SECONDS
        return max(at, min(reconnected + GRACE_SECONDS, latest))

    def _schedule_check(self, lease_id: int, at: float, now: float) -> None:
        """
        Make sure that a lease is checked for expiry no later than `at`.  Times are in
        working time, a clock that stands still while the cluster cannot commit.
        """
        at = min(at, now + LEASE_POLL_SECONDS)
        planned = self._next_check.get(lease_id)
        if planned is None or planned > at:
            self._next_check[lease_id] = at
            heappush(self._heap, (at, lease_id))

    def ticked(self, term: int | None) -> None:
        """
        Check the leases that may have expired.  On the leader, also revoke those that
        have, and record in the Raft log how much time has passed, so that the age of
        leases survives a restart.

        @param term: the term in which this member leads, or None if it does not lead.
        """
        if self.store.leases.changed:  # by a snapshot, or more than one turn notes
            self._schedule_changed(self.store.leases.changed)
        if term != self._term or self.time.interruptions != self._interruptions:
            self._term, self._interruptions = term, self.time.interruptions
            self._step_seconds = FIRST_STEP_SECONDS
            self._begin_step()
        self._review()
        self._examine_due()
        # Ends do not wait for the window of writes.  If the store is what delays them,
        # more in the log would only delay the renewals of other leases.
        self._end_expired(
            begins_batch=not (self._ends_in_flight and self.is_store_busy())
        )
        if term is not None:
            self._record_time(term)
            self._forget_abandoned()

    def _forget_abandoned(self) -> None:
        """Propose to forget the oldest abandoned leases beyond their limit."""
        abandoned = self.store.leases.abandoned
        excess = min(len(abandoned) - MAX_ABANDONED_LEASES, MAX_FORGOTTEN_PER_TICK)
        if excess <= 0 or self._forgetting:
            return
        oldest = tuple(islice(abandoned, excess))
        self._forgetting = excess
        for first in range(0, excess, MAX_FORGOTTEN_AT_ONCE):
            some = oldest[first : first + MAX_FORGOTTEN_AT_ONCE]
            detach(self.write(ForgetLeases(some)).addBoth(self._forgotten, len(some)))

    def _forgotten(self, result: Outcome | Failure, count: int) -> None:
        # After a failure the leases are still abandoned, so the next tick finds them.
        self._forgetting -= count

    def _begin_step(self) -> None:
        """
        Start measuring the next interval that the leader will add to the age of all
        leases by proposing an `AdvanceLeaseClock` command.
        """
        self._step_began, self._stepped_at = self.time.seconds(), self.clock.seconds()

    def _record_time(self, term: int) -> None:
        """
        Propose an `AdvanceLeaseClock` command, which records in the log how much time
        has passed for leases, if one is due.  It is proposed early if a lease has
        expired, because a lease is revoked only after an entry applied since its expiry
        has shown that the cluster was available for a renewal.
        """
        store = self.store
        if not store.leases.by_id or store.applied_term < term:
            self._begin_step()
            return
        # In real time: working time stands still until an entry is applied again.
        is_due = self.clock.seconds() - self._stepped_at >= self._step_seconds
        if self._is_recording or not (is_due or self._awaits_proof):
            return
        passed = int(1000 * max(0.0, self.time.seconds() - self._step_began))
        self._begin_step()
        self._step_seconds = min(2 * self._step_seconds, CLOCK_SECONDS)
        self._is_recording = True
        recording = self.write(AdvanceLeaseClock(term, passed))
        detach(recording.addBoth(self._time_recorded, passed))

    def _time_recorded(self, result: Outcome | Failure, passed_ms: int) -> None:
        # Whatever became of the command, its time is not recorded again.
        self._is_recording = False
        if isinstance(result, Failure):
            self._begin_step()
            return
        # A renewal that was applied together with this step is charged for the step and
        # for the wait since, but readers of the clock subtract only the longest step.
        spare = PROMPT_SECONDS + max(0, MAX_CLOCK_STEP_MS - passed_ms) / 1000
        self._step_began = max(self._step_began, self.time.seconds() - spare)
        waited = self.clock.seconds() - self._stepped_at
        fitting = MAX_CLOCK_STEP_MS / 1000 - PROMPT_SECONDS - waited
        self._step_seconds = min(self._step_seconds, max(fitting, FIRST_STEP_SECONDS))

    def _examine_due(self) -> None:
        """Check the leases that may have expired, and queue those that have."""
        now = self.time.seconds()
        unproven: list[tuple[Lease, float]] = []
        overdue = 0
        for _ in range(MAX_EXAMINED_PER_TICK):
            if not self._heap or self._heap[0][0] > now:
                break
            at, lease_id = heappop(self._heap)
            if self._next_check.get(lease_id) != at:
                continue
            del self._next_check[lease_id]
            if found := self._examine(lease_id, now):
                if self._is_proven(found[1]):
                    self._expired.add(found[0])
                else:
                    unproven.append(found)
                    if len(unproven) == MAX_ENDED_PER_TICK:
                        break  # the rest has expired even later
            elif self._term is None and (due := self._due.get(lease_id)):
                # A follower that polled a mass of expired leases would have no time to
                # apply their ends.  As a new leader, it examines the rest at full
                # speed.
                overdue += due.at <= now
                if overdue == MAX_ENDED_PER_TICK:
                    break
        for lease, at in unproven:
            self._schedule_check(lease.id, at, now)
        self._awaits_proof = bool(unproven)

    def _end_expired(self, *, begins_batch: bool) -> None:
        """Propose the ends of queued leases, as far as the batch and the time allow."""
        if self._is_ending:
            return  # a database without Raft applies a command while it is proposed
        if begins_batch and self._ends_in_flight < MAX_UNDER_WAY:
            self._allowance = max(self._allowance, MAX_ENDED_PER_TICK)
        self._is_ending = True
        try:
            self._end_small()
            self._end_large()
        finally:
            self._is_ending = False

    def _end_small(self) -> None:
        """Propose the ends of leases with few keys, and pass the others on."""
        entry: list[Lease] = []
        entry_keys = 0
        while self._expired and self._allowance and not self._lane.is_over():
            if (lease := self._take(self._expired)) is None:
                continue
            weight = self._weight_if_small(lease)
            if weight is None:
                self._large.add(lease)
                continue
            self._allowance -= 1
            if lease.is_ending or self.write_together is None:
                # A nearly full disk may refuse the rest of a lease that is ending, and
                # with it all ends in the same entry.
                self._propose([lease])
            else:
                entry.append(lease)
                entry_keys += weight
                if entry_keys >= MAX_ENTRY_KEYS:
                    self._propose(entry)
                    entry, entry_keys = [], 0
        if entry:
            self._propose(entry)

    def _end_large(self) -> None:
        """Propose the ends of queued large leases, within `MAX_ENDING_KEYS`."""
        while self._large and self._ending_keys < MAX_ENDING_KEYS:
            if (lease := self._take(self._large)) is not None:
                self._propose([lease], self._count_keys(lease, MAX_ENDING_KEYS))
            if self._lane.is_over():
                break

    def _take(self, queue: ExpiredLeases) -> Lease | None:
        """Take the next lease out of `queue`, and return it if it may end now."""
        # While it waited, it may have been renewed, or the leader has changed.
        now = self.time.seconds()
        if found := self._examine(queue.pop(), now):
            lease, at = found
            if self._is_proven(at):
                return lease
            self._schedule_check(lease.id, at, now)
        return None

    def _is_proven(self, at: float) -> bool:
        """
        Whether an entry was applied after the expiry `at`, which shows that the client
        could have renewed.  Without one, a leader that is cut off ends a lease early.
        """
        return at <= self.time.proven()

    def _weight_if_small(self, lease: Lease) -> int | None:
        """
        Return how many keys the end of `lease` counts towards `MAX_ENTRY_KEYS`, or None
        if the lease has more than `SMALL_LEASE_KEYS`.
        """
        try:
            keys = self.store.keys_of_lease(lease.id, b"", SMALL_LEASE_KEYS + 1)
            if len(keys) > SMALL_LEASE_KEYS:
                return None
            size = 0
            for key in keys:
                size += len(self.store.encoded(key) or b"")
                if size >= MAX_ENTRY_KEYS * BYTES_PER_KEY:
                    break  # for speed: the lease ends its entry in any case
        except EngineError:
            return None  # applying the end reads the same keys, and reports the error
        return max(len(keys), 1) + size // BYTES_PER_KEY

    def _count_keys(self, lease: Lease, most: int) -> int:
        """The number of keys that are attached to `lease`, up to `most`."""
        try:
            return len(self.store.keys_of_lease(lease.id, b"", most))
        except EngineError:
            return most  # applying the end reads the same keys, and reports the error

    def _examine(self, lease_id: int, now: float) -> tuple[Lease, float] | None:
        """
        Return the lease and the time of its expiry, if it has expired and this member
        is the leader.  Otherwise return None, and schedule the lease's next check
        unless the lease no longer exists.
        """
        lease = self.store.leases.by_id.get(lease_id)
        if lease is None:
            # It has ended, or a snapshot without it was installed.
            self._due.pop(lease_id, None)
            return None
        at = self._extended(lease, self._end_of(lease, now))
        if at <= now and self._term is not None:
            return lease, at
        # If it is over, the leader is about to end it, or this member will lead.
        self._schedule_check(lease_id, at if at > now else now + END_RETRY_SECONDS, now)
        return None

    def _propose(self, leases: Sequence[Lease], keys: int = 0) -> None:
        """
        Propose the ends of `leases` in one log entry.

        @param keys: what they count towards `MAX_ENDING_KEYS` while in flight.
        """
        ends = [EndLease(lease.id, lease.renewed_index) for lease in leases]
        # Batches are of small leases, and must not wait for the end of a large one.
        small = 0 if keys else len(ends)
        self._ends_in_flight += small
        self._ending_keys += keys
        if len(ends) == 1:
            ending = self.write(ends[0])
        else:
            assert self.write_together is not None, "only a log has entries to share"
            ending = self.write_together(ends)
        detach(ending.addBoth(self._ends_completed, ends, small, keys))

    def _ends_completed(
        self, _: Outcome | Failure, ends: Sequence[EndLease], small: int, keys: int
    ) -> None:
        self._ends_in_flight -= small
        self._ending_keys -= keys
        # Only the last end of an entry reports its outcome, so the store says which
        # leases remain: after a failure, a renewal, or an end that is unfinished.
        now, remaining = self.time.proven(), self.store.leases.by_id
        for end in ends:
            if end.lease_id in remaining:
                self._schedule_check(end.lease_id, now, now)
