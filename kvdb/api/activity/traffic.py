"""
Counts of recent requests by prefix and by client, in bounded memory.

Rules:

* Requests are counted only for `TOP_IDLE_SECONDS` after someone has asked for the
  counts, and only at the depths that were asked for.  Every request counts then.
* A full table forgets its less busy half.  The busiest rows survive that, and a row
  that returns starts from zero, so a count is never too high.
* A request that was denied counts for its client, but for no prefix.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from os.path import commonprefix
from typing import Final, Generic, TypeVar

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.api.activity.action import Action, Kind, Result
from kvdb.common.key_range import KeyRange, with_prefix

TOP_IDLE_SECONDS: Final = 60.0
"""How long a member counts requests after the last request for `/_/top`."""

PERIOD_SECONDS: Final = 10.0
"""The length of a period of counting.  The current and the previous one are shown."""

MAX_TOP_ROWS: Final = 1024
"""The most prefixes, and the most clients, that are counted in one period."""

MAX_TOP_PREFIX_BYTES: Final = 256
"""The longest prefix whose requests are counted; a longer one counts as its parent."""

Client = tuple[str | None, str]
"""The name of a client's user, or None if it is anonymous, and its address."""

Name = TypeVar("Name", bound=Hashable)

_WRITES: Final = (Kind.CHANGE, Kind.RENEWAL)


@define(slots=True)
class Counts:
    """The requests of one prefix or client, and their bytes."""

    reads: int = 0
    writes: int = 0
    bytes: int = 0

    @property
    def requests(self) -> int:
        """The number of reads and writes together."""
        return self.reads + self.writes


@define(slots=True, eq=False)
class Table(Generic[Name]):
    """The counts of at most `MAX_TOP_ROWS` prefixes or clients."""

    rows: dict[Name, Counts] = field(factory=dict)
    has_overflowed: bool = False

    def add(self, name: Name, is_write: bool, size: int) -> None:
        """Count one request of `size` bytes in the row `name`."""
        counts = self.rows.get(name)
        if counts is None:
            if len(self.rows) >= MAX_TOP_ROWS:
                rows = sorted(self.rows.items(), key=lambda row: -row[1].requests)
                self.rows, self.has_overflowed = dict(rows[: MAX_TOP_ROWS // 2]), True
            counts = self.rows[name] = Counts()
        if is_write:
            counts.writes += 1
        else:
            counts.reads += 1
        counts.bytes += size


def busiest(tables: Iterable[Table[Name]]) -> list[tuple[Name, Counts]]:
    """Add up `tables`, and return the rows with the most requests first."""
    total: dict[Name, Counts] = {}
    for table in tables:
        for name, counts in table.rows.items():
            row = total.setdefault(name, Counts())
            row.reads += counts.reads
            row.writes += counts.writes
            row.bytes += counts.bytes
    return sorted(total.items(), key=lambda row: (-row[1].requests, -row[1].bytes))


@define(slots=True, eq=False)
class Period:
    """The counts of the requests that ended within `PERIOD_SECONDS` after `began`."""

    began: float
    prefixes: Table[bytes] = field(factory=Table)
    clients: Table[Client] = field(factory=Table)


@define(slots=True, eq=False)
class Window:
    """
    The recent counts for one depth of prefixes.

    @ivar periods: the previous period, if there is one, and the current one.
    """

    periods: list[Period]
    asked_at: float

    def current(self, now: float) -> Period:
        """Return the period that contains `now`, and drop those that are too old."""
        last = self.periods[-1]
        passed = (now - last.began) // PERIOD_SECONDS
        if passed >= 1:
            began = last.began + passed * PERIOD_SECONDS
            previous = last if passed == 1 else Period(began - PERIOD_SECONDS)
            self.periods = [previous, Period(began)]
        return self.periods[-1]

    @property
    def seconds(self) -> float:
        """The time that the counts covered when they were last asked for."""
        return max(0.0, self.asked_at - self.periods[0].began)


@define(slots=True, eq=False)
class Traffic:
    """
    Counts the requests of one member while someone is interested.

    @ivar windows: the counts by the depth of their prefixes; empty if nobody has asked.
    """

    _clock: IReactorTime
    windows: dict[int, Window] = field(factory=dict)

    def window(self, depth: int) -> Window:
        """Return the counts for `depth`, and count for another `TOP_IDLE_SECONDS`."""
        now = self._clock.seconds()
        window = self.windows.get(depth)
        if window is None or now - window.asked_at > TOP_IDLE_SECONDS:
            window = self.windows[depth] = Window([Period(now)], now)
        window.asked_at = now
        window.current(now)
        return window

    def count(self, action: Action) -> None:
        """Count a finished request for its client, and once for each prefix."""
        now = self._clock.seconds()
        is_write, size = action.operation.kind in _WRITES, action.size
        keys = () if action.result is Result.DENIED else action.keys
        for depth, window in tuple(self.windows.items()):
            if now - window.asked_at > TOP_IDLE_SECONDS:
                del self.windows[depth]
                continue
            period = window.current(now)
            period.clients.add((action.user, action.address), is_write, size)
            prefixes = {prefix_of(key, depth) for key in keys}
            for prefix in prefixes:
                period.prefixes.add(prefix, is_write, size // len(prefixes))


def prefix_of(keys: bytes | KeyRange, depth: int) -> bytes:
    """
    Return the prefix under which a key or range is counted: up to `depth` of its first
    parts, each with the slash that ends it.  A leading slash ends no part.
    """
    if not isinstance(keys, KeyRange):
        key = keys
    elif keys == with_prefix(keys.low):
        key = keys.low
    else:
        ends = [keys.low, keys.high or b""]
        key = commonprefix(ends) or b""  # noqa: RUF071 - these are no paths
    end = int(key.startswith(b"/"))
    for _ in range(depth):
        slash = key.find(b"/", end, MAX_TOP_PREFIX_BYTES)
        if slash < 0:
            break
        end = slash + 1
    return key[:end]
