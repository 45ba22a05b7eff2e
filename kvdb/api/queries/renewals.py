"""
Renewals of leases: those that arrive together share a command.

Rules: a renewal is always proposed after it was requested, and never joins a command
that is already in flight.

Declined: renewals outside the log.  In the leader's memory, a dead holder's lease
outlived flapping leaders.  In all members' memory, they made no code unnecessary.
Neither survived a burst of revocations, because a correct renewal must see the store,
and so waits for the log anyway.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from attrs import Factory, define, field
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvdb.api.queries.routine_renewals import RoutineRenewals
from kvdb.common.tasks import detach
from kvdb.core.database import Database, Unavailable
from kvdb.core.store.commands import Outcome, RenewLeases
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

RENEWED_TOGETHER: Final = 256
"""The most leases that one command renews."""

RENEW_SECONDS: Final = 0.002
"""
Seconds for which renewals are gathered into one command while earlier renewals are in
flight.  With none in flight, they are gathered for one iteration of the event loop.
"""

MAX_WAITING_RENEWALS: Final = 65_536
"""
The most renewals that may be gathered or in flight on one member; more are refused.
"""


class Renewer(Protocol):
    """The requester of a lease renewal, which is notified of the result."""

    def renewed(self, lease_id: int, ttl: int) -> None:
        """
        Receive the result of a renewal: the lease now lasts `ttl` seconds, or has ended
        if `ttl` is 0.
        """

    def failed(self, failure: Failure) -> None:
        """Receive the error with which a requested renewal failed."""


@define(slots=True, eq=False)
class Renewals:
    """
    Batches the lease renewals that arrive together into one command of the log.

    @ivar routine: where the member's routine renewals wait before they come here.
    """

    _database: Database
    _clock: IReactorTime
    _gathered: list[tuple[int, Renewer]] = field(factory=list)
    _waiting: int = 0
    routine: RoutineRenewals = field(
        kw_only=True,
        default=Factory(
            lambda self: RoutineRenewals(self._database, self._clock), takes_self=True
        ),
    )

    def pool_use(self) -> PoolUse:
        """Return the number of waiting renewals, and its limit."""
        return PoolUse(self._waiting, MAX_WAITING_RENEWALS)

    def renew(self, lease_id: int, renewer: Renewer) -> None:
        """
        Queue a renewal of the lease `lease_id`, and notify `renewer` of the result.

        @raise Unavailable: `MAX_WAITING_RENEWALS` renewals are already waiting.
        """
        if self._waiting >= MAX_WAITING_RENEWALS:
            raise Unavailable(
                f"{self._waiting} renewals are already waiting, which is the maximum",
                limit=Limit.WAITING_RENEWALS,
            )
        if not self._gathered:
            self._clock.callLater(RENEW_SECONDS if self._waiting else 0, self._propose)
        self._waiting += 1
        self._gathered.append((lease_id, renewer))

    def _propose(self) -> None:
        gathered, self._gathered = self._gathered, []
        for start in range(0, len(gathered), RENEWED_TOGETHER):
            some = gathered[start : start + RENEWED_TOGETHER]
            ids = tuple([lease_id for lease_id, _ in some])
            commit = self._database.write(RenewLeases(ids))
            self.routine.time(commit)
            detach(commit.addBoth(self._settle, some))

    def _settle(
        self, outcome: Outcome | Failure, some: Sequence[tuple[int, Renewer]]
    ) -> None:
        self._waiting -= len(some)
        if isinstance(outcome, Failure):
            for _, renewer in some:
                renewer.failed(outcome)
            return
        leases = self._database.store.leases.by_id
        for (lease_id, renewer), is_renewed in zip(some, outcome.results, strict=True):
            lasts = is_renewed and lease_id in leases
            renewer.renewed(lease_id, leases[lease_id].ttl if lasts else 0)
