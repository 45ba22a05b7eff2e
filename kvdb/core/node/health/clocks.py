"""
Compares the members' clocks, by the times in their reports.

Each clock is kept as its distance from this member's monotonic clock, so a jump of this
member's own clock shows at once, without waiting for a report.

Rules:

* clocks that differ cause a warning, and never a refusal;
* a member replaces its own time only by one on which a majority of the members agrees.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.core.store.commands import Member

log = Logger(namespace="kvdb.node")

AGREEMENT_SECONDS: Final = 2.0
"""Two clocks agree if they differ by at most this many seconds."""

OUTVOTED_SECONDS: Final = 10.0
"""A member whose clock is further than this from the majority's uses the majority's
time.  It is long, because a congested link makes the other clocks seem behind."""

KEPT_READINGS: Final = 5
"""How many readings of each member's clock are kept.  A delayed report makes its clock
seem behind, so the reading that is furthest ahead counts."""

READING_SECONDS: Final = 30.0
"""The seconds after a member's last report for which its clock is still compared."""


@define(slots=True, eq=False)
class Clocks:
    """
    This member's clock, and what it knows of the clocks of the others.

    @ivar _own: returns the seconds since 1970 by this machine's clock.
    @ivar _members: returns all members by id.  The clocks of replicas are compared, but
        do not count towards a majority.
    @ivar _readings: for each other member, when its last report arrived, and its recent
        times minus the monotonic times at which they arrived.
    @ivar _majority: the same difference for the time on which other members agree that
        are a majority by themselves; None if there is no such time.
    """

    _clock: IReactorTime
    _own: Callable[[], float]
    _members: Callable[[], Mapping[int, Member]]
    _readings: dict[int, tuple[float, deque[float]]] = field(factory=dict, init=False)
    _majority: float | None = field(default=None, init=False)
    _logged: set[int] = field(factory=set, init=False)

    def now(self) -> float:
        """The seconds since 1970: by this member's clock, unless that is outvoted."""
        own = self._own()
        if self._majority is None:
            return own
        agreed = self._clock.seconds() + self._majority
        return agreed if abs(own - agreed) > OUTVOTED_SECONDS else own

    def received(self, sender: int, time_ms: int) -> None:
        """Note the time in a report."""
        if sender not in self._members():
            return
        now = self._clock.seconds()
        _, readings = self._readings.get(sender, (now, deque(maxlen=KEPT_READINGS)))
        readings.append(time_ms / 1000 - now)
        self._readings[sender] = now, readings
        self._find_majority()

    def ticked(self) -> None:
        """Forget old readings, and log when a clock begins or ceases to differ."""
        now, members = self._clock.seconds(), self._members()
        for node, (heard_at, _) in list(self._readings.items()):
            if node not in members or now - heard_at > READING_SECONDS:
                del self._readings[node]
                self._logged.discard(node)
                self._find_majority()
        for node, offset in self.offsets().items():
            if abs(offset) > AGREEMENT_SECONDS and node not in self._logged:
                self._logged.add(node)
                log.warn("{warning}", warning=_warning(node, offset))
            # Half the limit, so that a clock close to the limit does not fill the log.
            elif abs(offset) < AGREEMENT_SECONDS / 2 and node in self._logged:
                self._logged.remove(node)
                log.info("the clock of member {node} agrees again", node=node)

    def offsets(self) -> dict[int, float]:
        """The seconds by which each other member's clock is ahead of this one's."""
        own = self._own() - self._clock.seconds()
        return {node: max(kept) - own for node, (_, kept) in self._readings.items()}

    def warnings(self) -> Iterator[str]:
        """Yield a sentence for each member whose clock differs from this one's."""
        for node, offset in sorted(self.offsets().items()):
            if abs(offset) > AGREEMENT_SECONDS:
                yield _warning(node, offset)

    def _find_majority(self) -> None:
        members, readings = self._members(), self._readings
        replicas = [node for node, one in members.items() if one.replica]
        others = sorted(max(readings[n][1]) for n in readings if n not in replicas)
        needed = (len(members) - len(replicas)) // 2 + 1
        self._majority = None
        for low, high in zip(others, others[needed - 1 :], strict=False):
            if high - low <= AGREEMENT_SECONDS:
                self._majority = high


def _warning(node: int, offset: float) -> str:
    return (
        f"the clock of member {node} is {abs(offset):.0f} s"
        f" {'ahead of' if offset > 0 else 'behind'} this member's, so the times of"
        " changes may be wrong: synchronize the clocks, for example with NTP"
    )
