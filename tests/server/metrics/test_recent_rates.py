"""The rates of the last hour."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.etcd.errors import Code
from kvdb.core.database import Unavailable
from kvdb.core.telemetry.histogram import Histogram
from kvdb.server.metrics.recent_rates import (
    MAX_DELAY_SECONDS,
    MAX_POINTS,
    POINT_SECONDS,
    SERIES,
    RecentRates,
)


class RecentRatesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.store = SimpleNamespace(revision=1)
        self.commits, self.syncs = Histogram(), Histogram()
        self.node: Any = SimpleNamespace(
            read_barrier=lambda: succeed(None),
            store=self.store,
            proposals=SimpleNamespace(durations=self.commits),
            writer=SimpleNamespace(durations=self.syncs),
        )
        self.counts: dict[tuple[str, str, int], int] = {}
        self.calls: dict[tuple[str, Code], int] = {}
        site: Any = SimpleNamespace(
            counted=self.counts.items,
            calls=SimpleNamespace(ledger=SimpleNamespace(counts=self.calls)),
        )
        self.rates = RecentRates(self.clock, self.node)
        self.rates.start(site)
        self.addCleanup(self.rates.stop)

    def test_a_point_has_the_differences(self) -> None:
        self.assertEqual(self.rates.series()["age"], [])
        self.clock.advance(POINT_SECONDS)
        self.assertEqual(self.rates.series()["writes"], [None], "it may have replayed")
        self.store.revision += 50
        self.counts |= {
            ("key", "GET", 200): 20,
            ("list", "GET", 404): 10,
            ("key", "PUT", 204): 50,
            ("status", "GET", 503): 5,
        }
        self.commits.observe(0.0001)
        self.clock.advance(POINT_SECONDS)
        self.clock.advance(4)
        found = self.rates.series()
        self.assertEqual(found["age"], [14.0, 4.0])
        rates = {name: found[name][1] for name in SERIES[:6]}
        self.assertEqual(
            rates,
            {"writes": 5, "reads": 3, "http2": 7, "http3": 0, "http4": 1, "http5": 0.5},
        )
        self.assertEqual(found["commit50"], [None, 0.00005])
        self.assertEqual(found["sync99"], [None, None])
        self.clock.advance(POINT_SECONDS - 4)
        found = self.rates.series()
        self.assertEqual((found["writes"][2], found["commit99"][2]), (0, None))

    def test_ranges_are_reads(self) -> None:
        self.calls |= {
            ("etcdserverpb.KV/Range", Code.OK): 180,
            ("etcdserverpb.KV/RangeStream", Code.OK): 20,
            ("etcdserverpb.KV/Put", Code.OK): 50,
        }
        self.clock.advance(POINT_SECONDS)
        self.assertEqual(self.rates.series()["reads"], [20])

    def test_writes_count_when_the_cluster_made_them(self) -> None:
        """Even if this member applies them only during its read barrier."""

        def catch_up() -> None:
            self.store.revision += 50

        self.clock.advance(POINT_SECONDS)
        self.node.read_barrier = lambda: deferLater(self.clock, 0.5, catch_up)
        self.clock.pump([POINT_SECONDS, 0.5])
        self.node.read_barrier = lambda: succeed(None)
        self.clock.advance(POINT_SECONDS - 0.5)
        self.assertEqual(self.rates.series()["writes"][1:], [5, 0])

    def test_catching_up_is_not_traffic(self) -> None:
        barriers: list[Callable[[], Deferred[None]]] = [
            lambda: fail(Unavailable("it lags")),
            lambda: deferLater(self.clock, 2 * MAX_DELAY_SECONDS),
        ]
        for barrier in barriers:
            self.node.read_barrier = barrier
            self.store.revision += 100
            self.clock.pump([1] * int(POINT_SECONDS))
            self.node.read_barrier = lambda: succeed(None)
            for writes in (300, 20):
                self.store.revision += writes
                self.clock.pump([1] * int(POINT_SECONDS))
        self.assertEqual(self.rates.series()["writes"], [None, None, 2] * 2)

    def test_a_freeze_leaves_a_gap(self) -> None:
        self.clock.pump([POINT_SECONDS, POINT_SECONDS + 6])
        self.store.revision += 1500
        self.counts["key", "GET", 200] = 400
        self.clock.pump([4, POINT_SECONDS])
        found = self.rates.series()
        for name in ("writes", "reads"):
            self.assertEqual(found[name][1:], [None, None, 0])

    def test_an_hour_is_kept(self) -> None:
        self.clock.pump([POINT_SECONDS] * (MAX_POINTS + 9))
        ages = self.rates.series()["age"]
        self.assertEqual((len(ages), ages[0], ages[-1]), (360, 3590.0, 0.0))
