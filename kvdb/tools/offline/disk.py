"""
Measures how long a disk takes to make a write durable.

Like the log, it writes batches into preallocated space, and syncs each.  A write to the
cluster waits for a majority of such syncs.  A leader steps down if a sync takes an
election timeout, so a disk whose latency sometimes comes near it will cause elections.
"""

from __future__ import annotations

import math
import os
import tempfile
from collections.abc import Callable, Sequence
from typing import Final

from attrs import frozen

from kvdb.core.wal.filesystem import File, FileSystem

SECONDS: Final = 3.0
"""The default duration of a measurement of a disk's sync latency."""

PROBE_BYTES: Final = 4096
"""The bytes that the disk measurement writes before each sync."""

FILE_BYTES: Final = 16 << 20
"""The size of the preallocated file that the disk measurement writes cyclically."""

MIN_SYNCS: Final = 20
"""The minimum number of syncs in a disk measurement, however long they take."""

PROBE_NAME: Final = "kvdb-check-disk-"
"""
The prefix of the name of the disk measurement's temporary directory.  A directory of
its own keeps the measurement from overwriting existing files.
"""

ELECTION_SHARE: Final = 2
"""
A disk is fast enough only if its longest sync is shorter than the election timeout
divided by this number.
"""


@frozen(slots=True)
class SyncLatencies:
    """
    The median, the 99th percentile and the maximum of a disk's sync latency, in
    seconds.

    @ivar syncs: the number of syncs.
    """

    syncs: int
    p50: float
    p99: float
    longest: float

    @classmethod
    def of(cls, seconds: Sequence[float]) -> SyncLatencies:
        """
        Compute the statistics of the latencies `seconds`, which must not be empty.
        """
        ordered = sorted(seconds)

        def at(share: float) -> float:
            return ordered[max(0, math.ceil(share * len(ordered)) - 1)]

        return cls(len(ordered), at(0.5), at(0.99), ordered[-1])


def measure(
    filesystem: FileSystem,
    directory: str,
    clock: Callable[[], float],
    progress: Callable[[float], None],
    seconds: float = SECONDS,
) -> SyncLatencies:
    """
    Measure the sync latency of the disk that holds `directory`, by writing and syncing
    a temporary file for `seconds`.

    @param clock: a monotonic clock, in seconds.
    @param progress: called with the number of seconds passed.
    @raise DiskFull, OSError: `directory` cannot be written.
    """
    with tempfile.TemporaryDirectory(prefix=PROBE_NAME, dir=directory) as own:
        file = filesystem.open(os.path.join(own, "file"))
        try:
            return SyncLatencies.of(_durations(file, clock, progress, seconds))
        finally:
            file.close()


def _durations(
    file: File,
    clock: Callable[[], float],
    progress: Callable[[float], None],
    seconds: float,
) -> list[float]:
    """Write and sync `file` repeatedly, and return the seconds that each round took."""
    durations: list[float] = []
    file.allocate(FILE_BYTES)
    file.sync()
    data = os.urandom(PROBE_BYTES)  # random, because a disk may compress data
    began = clock()
    offset = 0
    while len(durations) < MIN_SYNCS or clock() - began < seconds:
        before = clock()
        file.write(offset, data)
        file.sync()
        durations.append(clock() - before)
        offset = (offset + PROBE_BYTES) % FILE_BYTES
        progress(clock() - began)
    return durations


def problems(found: SyncLatencies, heartbeat: float, election: float) -> list[str]:
    """
    Return the reasons why a disk is too slow for a member; none if it is fast enough.

    @param heartbeat: seconds between a leader's heartbeats.
    @param election: the shortest election timeout, in seconds.
    """
    what = []
    if found.longest >= election / ELECTION_SHARE:
        what.append(
            f"the longest sync took {found.longest * 1000:.0f} ms, and a leader steps"
            f" down if a sync takes {election * 1000:.0f} ms: use a faster disk, or"
            " increase --election-ticks on all members"
        )
    if found.p99 >= heartbeat:
        what.append(
            f"1 % of the syncs take {found.p99 * 1000:.0f} ms or more, longer than the"
            f" heartbeat interval ({heartbeat * 1000:.0f} ms): writes will be slow"
        )
    return what
