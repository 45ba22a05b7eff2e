"""The rates of the last hour."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.health import Condition
from kvdb.core.telemetry.histogram import Histogram
from kvdb.server.metrics.recent_rates import (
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
        self.conditions: dict[Condition, str] = {}
        node: Any = SimpleNamespace(
            health=SimpleNamespace(conditions=self.conditions),
            store=self.store,
            proposals=SimpleNamespace(durations=self.commits),
            writer=SimpleNamespace(durations=self.syncs),
        )
        self.counts: dict[tuple[str, str, int], int] = {}
        site: Any = SimpleNamespace(counted=self.counts.items)
        self.rates = RecentRates(self.clock, node)
        self.rates.start(site)
        self.addCleanup(self.rates.stop)

    def test_a_point_has_the_differences(self) -> None:
        self.assertEqual(self.rates.series()["age"], [])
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
        self.assertEqual(found["age"], [4.0])
        rates = {name: found[name][0] for name in SERIES[:6]}
        self.assertEqual(
            rates,
            {"writes": 5, "reads": 3, "http2": 7, "http3": 0, "http4": 1, "http5": 0.5},
        )
        self.assertEqual(found["commit50"], [0.00005])
        self.assertEqual(found["sync99"], [None])
        self.clock.advance(POINT_SECONDS)
        found = self.rates.series()
        self.assertEqual((found["writes"], found["commit99"][1]), ([5, 0], None))

    def test_catching_up_is_not_traffic(self) -> None:
        for condition in (Condition.CATCHING_UP, Condition.NO_LEADER, Condition.BEHIND):
            self.conditions[condition] = "it lags"
            self.store.revision += 100
            self.clock.advance(POINT_SECONDS)
            self.conditions.clear()
            for writes in (300, 20):
                self.store.revision += writes
                self.clock.advance(POINT_SECONDS)
        self.assertEqual(self.rates.series()["writes"], [None, None, 2] * 3)

    def test_an_hour_is_kept(self) -> None:
        self.clock.pump([POINT_SECONDS] * (MAX_POINTS + 9))
        ages = self.rates.series()["age"]
        self.assertEqual((len(ages), ages[0], ages[-1]), (360, 3590.0, 0.0))
