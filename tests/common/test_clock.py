"""The client's clock cannot be set, and counts suspensions."""

import asyncio
import time

import pytest
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.task import Clock

from kvdb.client import Client
from kvdb.client.network.loop_reactor import LoopReactor
from kvdb.common import clock
from tests.support.processes import PATIENCE


class ReactorWithoutWaker(AsyncioSelectorReactor):
    def installWaker(self):
        """Open no pipe, which would outlive the test."""


@pytest.mark.parametrize("step", [-3600, 3600])
def test_timers_ignore_the_time_of_day(step):
    """
    The Python client learns of a lost lease in time even if the time of day is changed.
    """

    async def story():
        shift = 0
        reactor = ReactorWithoutWaker(asyncio.get_running_loop())
        reactor.seconds = lambda: time.time() + shift  # as in a program's own reactor
        steady = Client(reactor, "http://127.0.0.1:1")._reactor
        fired, begun = asyncio.Event(), steady.seconds()
        steady.callLater(0.05, fired.set)
        steady.callLater(0.01, pytest.fail, "it was cancelled").cancel()
        shift = step
        await asyncio.wait_for(fired.wait(), PATIENCE)
        assert 0.05 <= steady.seconds() - begun < PATIENCE

    asyncio.run(story())


def test_a_suspension_counts(monkeypatch):
    async def story():
        fired, elapsed = asyncio.Event(), clock._elapsed
        LoopReactor(asyncio.get_running_loop()).callLater(3600, fired.set)
        monkeypatch.setattr(clock, "_elapsed", lambda: elapsed() + 3600)
        await asyncio.wait_for(fired.wait(), PATIENCE)

    monkeypatch.setattr(clock, "LONGEST_SLEEP", 0.01)
    asyncio.run(story())


def test_a_virtual_clock_is_kept():
    virtual = Clock()
    assert clock.steady(virtual) is virtual
