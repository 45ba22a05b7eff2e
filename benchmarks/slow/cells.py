"""
The cells of the suite slow, each a kind of slowness, and the outcome of measuring one.
"""

from __future__ import annotations

from typing import Final

from attrs import field, frozen

from benchmarks.latency import Latency

SUITE: Final = "slow"


@frozen(slots=True)
class Cell:
    """
    A way in which all members of a cluster are slow.

    @ivar sync_seconds: the time that is added to every sync.
    @ivar bits_per_second: the bandwidth of each direction of the link between two
        members; None for no limit.  With a limit, the load includes large values.
    @ivar round_trip_seconds: the time that is added to a round trip between members.
    @ivar is_timed: whether the cell compares latencies of a few milliseconds.  It then
        has the machine to itself, and sends one request at a time, as a user with
        one role.
    """

    name: str
    sync_seconds: float = 0.0
    bits_per_second: int | None = None
    round_trip_seconds: float = 0.0
    is_timed: bool = False

    @property
    def has_slow_links(self) -> bool:
        """Whether the traffic between members must pass through a relay."""
        return self.bits_per_second is not None or self.round_trip_seconds > 0


CELLS: Final = {
    cell.name: cell
    for cell in (
        Cell("sync-0.1s", sync_seconds=0.1),
        Cell("sync-1s", sync_seconds=1.0),
        Cell("sync-3s", sync_seconds=3.0),
        Cell("link-100mbit", bits_per_second=100_000_000),
        Cell("link-10mbit", bits_per_second=10_000_000),
        Cell("link-2mbit", bits_per_second=2_000_000),
        Cell("rtt-300ms", round_trip_seconds=0.3),
        Cell("zones", sync_seconds=0.002, round_trip_seconds=0.002, is_timed=True),
    )
}
"""The cells by the names that `--cells` accepts."""


@frozen(slots=True)
class Outcome:
    """
    How one system fared in one cell.

    @ivar requests: the number of requests sent.
    @ivar errors: the number of failed requests, by kind of request and error message.
    @ivar elections: the number of Raft terms that began during the measurement.
    @ivar latencies: the latencies of the successful requests, by kind of request.
    @ivar problem: why the cell could not be measured, or None.  Failed requests are a
        result and not such a problem.
    """

    cell: str
    system: str
    requests: int = 0
    errors: dict[str, int] = field(factory=dict)
    elections: int = 0
    latencies: dict[str, Latency] = field(factory=dict)
    problem: str | None = None

    @property
    def failed(self) -> int:
        """The number of failed requests."""
        return sum(self.errors.values())

    @property
    def failed_percent(self) -> float | None:
        """The share of failed requests in percent; None if nothing was measured."""
        return 100 * self.failed / self.requests if self.requests else None
