"""
The settings of a run.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from attrs import frozen

from benchmarks.load import Skew
from benchmarks.slow.cells import CELLS

SUITES: Final = (
    *("puts", "reads", "mix", "open", "grpc"),
    *("tls", "small-pages", "http", "renewals", "counts", "http-costs", "client"),
    *("failover", "memory", "costs", "watch", "scale", "long-ranges", "slow"),
)
"""In the order in which they run."""


@frozen(slots=True, kw_only=True)
class Settings:
    """
    @ivar seconds: the duration of each measurement.
    @ivar warm_up_seconds: the duration of the warm-up before each measurement.
    @ivar preloads: how often every key is written before the suites tls, small-pages,
        http and renewals measure.  A new cluster would flatter kvdb, which loses more
        of its rate than etcd once it has taken a hundred megabytes of writes.
    @ivar value_bytes: sizes of values; the first is measured with all numbers of
        connections.
    @ivar repetitions: how often each way to stop a leader is measured.
    @ivar memory_keys: number of keys with which memory and disk usage are measured.
    @ivar behind_writes: number of writes that a follower misses before it catches up.
    @ivar restart_keys: numbers of keys with which restarts are measured.
    @ivar sizes: numbers of members.
    @ivar watchers: number of watchers on one member.
    @ivar long_keys: number of keys in the suites long-ranges and counts.
    @ivar cells: the names of the cells of the suite slow.
    @ivar slow_seconds: the duration of the load in the suite slow.
    @ivar clusters_at_once: how many clusters the suite slow measures at the same time.
    @ivar baseline: the virtual environment of another installation of kvdb, which is
        measured in the same rounds; None for no such comparison.
    @ivar data_directory: a directory on the disk to measure.
    """

    systems: tuple[str, ...]
    suites: tuple[str, ...]
    rounds: int = 3
    seconds: int = 5
    warm_up_seconds: int = 1
    preloads: int = 16
    connections: tuple[int, ...] = (1, 8, 32, 128, 512)
    value_bytes: tuple[int, ...] = (64, 1024, 65536)
    keys: int = 10_000
    skew: Skew = Skew.UNIFORM
    follower: bool = False
    rates: tuple[int, ...] = (250, 500, 1000, 2000, 4000)
    repetitions: int = 7
    memory_keys: int = 1_000_000
    behind_writes: int = 50_000
    restart_keys: tuple[int, ...] = (10_000, 100_000, 1_000_000)
    scale_keys: tuple[int, ...] = (10_000, 100_000, 1_000_000, 10_000_000)
    sizes: tuple[int, ...] = (1, 3, 5, 7)
    watchers: int = 5_000
    long_keys: int = 1_000_000
    cells: tuple[str, ...] = tuple(CELLS)
    slow_seconds: int = 60
    clusters_at_once: int = 6
    seed: int = 1
    baseline: Path | None = None
    data_directory: Path
    output: Path
