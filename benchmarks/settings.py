"""
The settings of a run.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from attrs import frozen

from benchmarks.cliffs.pieces import PIECES
from benchmarks.large.steps import STEPS
from benchmarks.load import Skew
from benchmarks.slow.cells import CELLS

SUITES: Final = (
    *("tls", "tls-open", "small-pages", "http", "renewals", "counts", "http-costs"),
    *("client", "failover", "memory", "scale", "cliffs", "recipes", "idle", "flood"),
    *("expiry", "slow", "small-members", "large"),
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
    @ivar connections: number of connections in the suite scale.
    @ivar value_bytes: size of the values in the suite scale.
    @ivar repetitions: how often each way to stop a leader is measured.
    @ivar memory_keys: number of keys with which memory is measured.
    @ivar sizes: numbers of members.
    @ivar long_keys: number of keys in the suite counts.
    @ivar pieces: the names of the pieces that the suite cliffs measures.
    @ivar cliff_members: number of members in the suite cliffs.
    @ivar cliff_keys: number of keys in the suite cliffs.
    @ivar cliff_divisor: divides the amounts of work in the suite cliffs that do not
        follow from `cliff_keys`, for a short trial.
    @ivar probe: whether another client measures small puts while each piece runs.
    @ivar recipe_clients: the sizes of the fleet in the suite recipes.
    @ivar idle_clients: the sizes of the fleet in the suite idle.
    @ivar secured_clients: the size of the idle fleet with TLS and a role.
    @ivar idle_seconds: for how long each idle fleet is measured.
    @ivar flood_factors: the rates of the suite flood, as multiples of the capacity.
    @ivar flood_seconds: the duration of each flood.
    @ivar flood_etcd_percent: the share of the time for which etcd's members run in the
        suite flood.
    @ivar burst_keys: how many keys fall due together in the suite expiry.
    @ivar cells: the names of the cells of the suite slow.
    @ivar slow_seconds: the duration of the load in the suite slow.
    @ivar clusters_at_once: how many clusters the suite slow measures at the same time.
    @ivar large_keys: the number of keys in the suite large.
    @ivar large_value_bytes: the size of their values.
    @ivar steps: the names of the steps that the suite large takes.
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
    connections: int = 128
    value_bytes: int = 64
    keys: int = 10_000
    skew: Skew = Skew.UNIFORM
    follower: bool = False
    repetitions: int = 7
    memory_keys: int = 1_000_000
    scale_keys: tuple[int, ...] = (10_000, 100_000, 1_000_000, 10_000_000)
    sizes: tuple[int, ...] = (1, 3, 5, 7)
    long_keys: int = 1_000_000
    pieces: tuple[str, ...] = tuple(PIECES)
    cliff_members: int = 1
    cliff_keys: int = 100_000
    cliff_divisor: int = 1
    probe: bool = False
    recipe_clients: tuple[int, ...] = (1, 10, 100)
    idle_clients: tuple[int, ...] = (0, 10, 100, 300)
    secured_clients: int = 200
    idle_seconds: int = 10
    flood_factors: tuple[float, ...] = (1.5, 2.0, 3.0)
    flood_seconds: int = 15
    flood_etcd_percent: int = 60
    burst_keys: int = 100_000
    cells: tuple[str, ...] = tuple(CELLS)
    slow_seconds: int = 60
    clusters_at_once: int = 6
    large_keys: int = 10_000_000
    large_value_bytes: int = 1000
    steps: tuple[str, ...] = tuple(STEPS)
    seed: int = 1
    baseline: Path | None = None
    data_directory: Path
    output: Path
