"""
One cluster in memory and its three kinds of clients, all in one virtual time.

An asyncio event loop that never sleeps runs everything.  The blocking client runs that
loop while it waits, so there are no threads, and a seed always gives the same run.
"""

import asyncio
import random
import threading
import time
from types import SimpleNamespace
from unittest import mock

from twisted.internet.base import ReactorBase
from twisted.internet.task import Clock
from twisted.python.failure import Failure

import kvdb.client
from kvdb.client import testing
from kvdb.client.aio import shared_time
from kvdb.client.aio import testing as aio_testing
from kvdb.client.sync import testing as sync_testing
from kvdb.common import clock

EPOCH = 1_700_000_000.0
LONGEST_RUN = 5000
"""Virtual seconds after which a run counts as stuck."""

BUSY_SECONDS = 0.03
"""The most that the loop wakes late, so that responses and time limits coincide."""


class Interrupt(BaseException):
    """What a signal handler raises in a blocking call, like `KeyboardInterrupt`."""


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop that calls `sleep` where a real one waits for its sockets."""

    def __init__(self, now, sleep):
        super().__init__()
        self.time = now
        self._selector = SimpleNamespace(select=sleep)

    def _process_events(self, events):
        pass

    def _write_to_self(self):
        pass


class TimeOfDayReactor(ReactorBase):
    """An application's Twisted reactor, whose timers follow the time of day."""

    def __init__(self, time_of_day):
        self.timers = Clock()
        self.seconds = self.timers.seconds = time_of_day
        self.callLater = self.timers.callLater

    def seconds_to_next_timer(self):
        due = min((call.getTime() for call in self.timers.calls), default=float("inf"))
        return due - self.seconds()


class BlockingClients(sync_testing.FakeCluster):
    """
    Makes blocking clients of the world's cluster, whose waits run the world.

    @ivar interrupt: a future; once it is done, the current call is interrupted.
    """

    def __init__(self, world):
        super().__init__()
        self.reactor = world.cluster.reactor
        self.twisted_client = world.cluster.twisted_client
        self.interrupt = None
        self._loop = world.loop

    def run(self, work):
        ended = self._loop.create_future()
        work.addBoth(ended.set_result)
        if self.interrupt is not None:
            either = asyncio.wait(
                [ended, self.interrupt], return_when=asyncio.FIRST_COMPLETED
            )
            self._loop.run_until_complete(either)
            if self.interrupt.done():  # perhaps just as the work has succeeded
                self.interrupt = None
                work.cancel()
                self._loop.run_until_complete(ended)
                raise Interrupt
        return unwrap(self._loop.run_until_complete(ended))


def unwrap(outcome):
    """Return the result of a Deferred, or raise its failure."""
    if isinstance(outcome, Failure):
        outcome.raiseException()
    return outcome


class World:
    """
    The time, the cluster and the findings of one run.

    @ivar now: virtual seconds since the start.
    @ivar step: the seconds by which the time of day is wrong.
    @ivar findings: a sentence for each broken promise.
    """

    def __init__(self, seed, monkeypatch):
        self.random = random.Random(seed)
        self.now = self.step = 0.0
        self.scenario = ""
        self.findings = []
        self._holders = {}
        self.loop = VirtualLoop(lambda: self.now, self._sleep)
        self.loop.set_exception_handler(lambda _, about: self.report(str(about)))
        self.reactor = TimeOfDayReactor(lambda: EPOCH + self.now + self.step)
        self._steady = None
        self._replace_clocks(monkeypatch)
        self.cluster = aio_testing.FakeCluster()
        self.members = list(self.cluster.members.values())
        self.loop.run_until_complete(self.cluster.__aenter__())
        self.blocking = BlockingClients(self)

    def _replace_clocks(self, monkeypatch):
        monkeypatch.setattr(time, "time", self.reactor.seconds)
        steady = SimpleNamespace(
            time=lambda: EPOCH + self.now, monotonic=self.loop.time
        )
        monkeypatch.setattr(shared_time, "time", steady)
        monkeypatch.setattr(clock, "_elapsed", self.loop.time)
        monkeypatch.setattr(clock, "_ORIGIN", EPOCH)
        # `_sleep` stands in for the thread that looks for overdue timers.
        no_threads = SimpleNamespace(Lock=threading.Lock, Thread=mock.Mock())
        monkeypatch.setattr(clock, "threading", no_threads)
        self._steady = clock.steady(self.reactor)

    def twisted_client(self, endpoints=None, **more):
        """Create a Twisted client on the reactor that follows the time of day."""

        def make(_, *args, **kwargs):
            return kvdb.client.Client(self.reactor, *args, **kwargs)

        with mock.patch.object(testing, "Client", make):
            return self.cluster.twisted_client(endpoints, **more)

    def _sleep(self, seconds):
        self._check_holders()
        seconds = min(seconds, self.reactor.seconds_to_next_timer())
        if seconds > 0:
            self.now += seconds + self.random.uniform(0, BUSY_SECONDS)
        self.now += 1e-6  # or else rounding could keep a timer from ever being due
        assert self.now < LONGEST_RUN, f"{self.scenario} is stuck: {self.findings}"
        if self._steady is not None and seconds > 0:
            self._steady._reschedule()
        if self.reactor.seconds_to_next_timer() <= 0:
            self.loop.call_soon(self.reactor.timers.advance, 0)

    def report(self, finding):
        self.findings.append(f"{self.scenario} at {self.now:.1f} s: {finding}")

    def expect(self, is_true, finding):
        if not is_true:
            self.report(finding)

    def holds(self, name, places, holder):
        """From now on, check that `name` is held by at most `places` holders."""
        self._holders.setdefault((name, places), []).append(holder)

    def _check_holders(self):
        for (name, places), holders in self._holders.items():
            holders[:] = [holder for holder in holders if holder.is_held]
            if len(holders) > places:
                self.report(f"{name} has {len(holders)} holders")
                holders.clear()

    def heal(self):
        self.step = 0.0
        for member in self.members:
            member.latency, member.responses_to_lose = 0.005, 0
            member.start()
            member.thaw()

    async def random_faults(self):
        """Cause one fault after another, with short pauses, until cancelled."""
        choose = self.random
        while True:
            await asyncio.sleep(choose.uniform(0, 1))
            for fault in choose.sample(
                ["stop", "hang", "slow", "lose", "step"], choose.randint(1, 2)
            ):
                if fault == "step":
                    self.step = choose.choice([-3600, -5, 5, 3600])
                    continue
                for member in choose.sample(self.members, choose.choice([1, 1, 2, 3])):
                    if fault == "stop":
                        member.stop()
                    elif fault == "hang":
                        member.freeze()
                    elif fault == "slow":
                        member.latency = choose.uniform(0.05, 1)
                    else:
                        member.responses_to_lose = 2
            await asyncio.sleep(choose.choice([0.3, 1, 3, 12]))
            self.heal()
            await asyncio.sleep(choose.uniform(0, 2))
