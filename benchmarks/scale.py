"""
The suite scale: kvdb with more members, and with more keys.
"""

from __future__ import annotations

from benchmarks.load import Kind, Load
from benchmarks.process import Failed
from benchmarks.rounds import Measurement, Point
from benchmarks.run import Run
from benchmarks.settings import Settings
from benchmarks.systems.kvdb import Kvdb


def scale(run: Run) -> None:
    """Run the suite."""
    if Kvdb.name not in run.available:
        run.skip("scale", "kvdb is not measured")
        return
    _more_members(run)
    for keys in run.settings.scale_keys:
        _more_keys(run, keys)


def _load(settings: Settings, kind: Kind, keys: int) -> Load:
    connections, size = settings.connections, settings.value_bytes
    return Load(kind, connections, size, keys, settings.skew, settings.seed)


def _more_members(run: Run) -> None:
    load = _load(run.settings, Kind.PUT, run.settings.keys)
    points = [Point(f"put, cluster of {n}", load, n) for n in run.settings.sizes]
    run.rounds("scale", points, Kvdb)


def _more_keys(run: Run, keys: int) -> None:
    """Use one preloaded cluster: preloading takes longer than measuring."""
    points = [
        Point(f"{kind.value}, {keys:,} keys", _load(run.settings, kind, keys))
        for kind in (Kind.PUT, Kind.GET)
    ]
    try:
        with run.cluster(Kvdb) as cluster:
            run.fill(cluster, range(keys), run.settings.value_bytes)
            for number in range(1, run.settings.rounds + 1):
                for point in points:
                    measured = run.measure("scale", cluster, point, number)
                    run.results.measurements.append(measured)
                    run.tell(measured)
    except Failed as error:
        for point in points:
            failed = Measurement("scale", Kvdb.name, point, 0, None, str(error))
            run.results.measurements.append(failed)
