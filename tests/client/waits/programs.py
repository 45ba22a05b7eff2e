"""
The programs that use the three clients, each limiting its waits as its users would.

A scenario is written once, as a coroutine with the asyncio client's method names.  For
the blocking client that coroutine never suspends, because each call blocks.
"""

import asyncio
import inspect

from twisted.internet import defer

import kvdb.client
from kvdb.client import LeaseLost, OutcomeUnknown, Unavailable, aio, sync
from tests.client.waits.world import Interrupt, unwrap

LIMITS = (0.001, 0.01, 0.03, 0.1, 0.25, 1, 3, 5)
OVERRUN_SECONDS = 2.5
"""How late a wait may end: 1 s for a response, 1 s for cleanup, and a busy loop."""

RECOVERY_SECONDS = 120
"""The time in which a call that is repeated under random faults must succeed."""

GAVE_UP = object()
"""The result of a call that ran out of time, or that met an outage."""

END = object()
"""The result of asking an iterator that has no more items."""


class NoRecovery(Exception):
    """A repeated call has not succeeded in time."""


class Program:
    """
    A user of one client.

    @ivar covered: the calls that it has made under a limit, as `Class.method`.
    """

    def __init__(self, world):
        self.world = world
        self.random = world.random
        self.covered = set()
        self.client = self.new_client(spread=self.flip())

    def method_name(self, name):
        return name

    async def call(self, target, name, *args, limit=None, **kwargs):
        """Call a method once under a time limit, and check that it ends near that."""
        name = self.method_name(name)
        method = getattr(target, name)
        limit = limit or self.random.choice(LIMITS)
        cancel_after, begun = limit, self.world.now
        if "timeout" in inspect.signature(method).parameters and self.flip():
            kwargs["timeout"], cancel_after = limit, RECOVERY_SECONDS
        elif name in ("__enter__", "start") and hasattr(target, "within"):
            is_within = self.flip()
            target.within(limit if is_within else RECOVERY_SECONDS)
            cancel_after = RECOVERY_SECONDS if is_within else limit
        try:
            return await self.limited(lambda: method(*args, **kwargs), cancel_after)
        except (TimeoutError, Unavailable, OutcomeUnknown, LeaseLost):
            return GAVE_UP
        finally:
            self.ended(target, name, begun, limit)

    def flip(self):
        return self.random.random() < 0.5

    def name_of(self, target, name):
        """Return `Class.method`, with the target's public class if it has one."""
        classes = [kind.__name__ for kind in type(target).__mro__]
        owner = next((one for one in classes if one in self.api.__all__), classes[0])
        return f"{owner}.{name}"

    def ended(self, target, name, begun, limit):
        """Record the end of a wait that began at `begun`."""
        call, took = self.name_of(target, name), self.world.now - begun
        self.covered.add(call)
        self.world.expect(
            took <= limit + OVERRUN_SECONDS,
            f"{self.name} {call} took {took:.1f} s with a limit of {limit:g} s",
        )

    async def until(self, target, name, *args, within=RECOVERY_SECONDS, **kwargs):
        """Repeat a call until it succeeds, which must be `within` so many seconds."""
        deadline = self.world.now + within
        while self.world.now < deadline:
            result = await self.call(target, name, *args, **kwargs)
            is_refused = name in ("acquire", "claim") and not result
            if result is not GAVE_UP and not is_refused:
                return result
        raise NoRecovery(f"{self.name_of(target, name)} failed for {within} s")

    async def items(self, target, name, *args, **kwargs):
        """Read all of a listing, with a time limit on the wait for each item."""
        listing, found = getattr(target, name)(*args, **kwargs), []
        while (item := await self.until(listing, "__anext__")) is not END:
            found.append(item)
        self.covered.add(self.name_of(target, name))
        return found

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)

    def leader_function(self, on_win, seconds):
        """Return a function for `lead` that waits for `seconds` while it leads."""

        async def function(leadership):
            begun = self.world.now
            on_win(leadership)
            try:
                await leadership.wait(seconds)
            finally:
                self.ended(leadership, "wait", begun, seconds)

        return function


class TwistedProgram(Program):
    """Cancels a call's Deferred, as `addTimeout` does."""

    name = "Twisted"
    api = kvdb.client

    def new_client(self, endpoints=None, spread=True):
        return self.world.twisted_client(endpoints, spread=spread)

    async def limited(self, call, seconds):
        async def work():
            try:
                return await call()
            except StopAsyncIteration:
                return END

        working, ended = defer.ensureDeferred(work()), self.world.loop.create_future()
        working.addBoth(ended.set_result)
        timer = self.world.loop.call_later(seconds, working.cancel)
        try:
            return unwrap(await asyncio.shield(ended))
        except defer.CancelledError:
            if self.world.now + 1e-6 < timer.when():
                raise
            raise TimeoutError from None
        finally:
            timer.cancel()


class AsyncioProgram(Program):
    """Uses `asyncio.timeout`, and sometimes goes on cancelling, as anyio does."""

    name = "asyncio"
    api = aio

    def new_client(self, spread=True):
        return self.world.cluster.client(spread=spread)

    async def limited(self, call, seconds):
        task, loop = asyncio.current_task(), self.world.loop
        repeats = 0

        def cancel_again():
            nonlocal repeats, timer
            repeats += 1
            task.cancel()
            timer = loop.call_later(0.1, cancel_again)

        is_insistent = self.random.random() < 0.25
        timer = loop.call_later(seconds + (0.1 if is_insistent else 1e6), cancel_again)
        try:
            async with asyncio.timeout(seconds):
                try:
                    return await call()
                finally:
                    timer.cancel()
                    for _ in range(repeats):
                        task.uncancel()
        except StopAsyncIteration:
            return END


class BlockingProgram(Program):
    """Interrupts a call, as a handler of SIGALRM or Ctrl-C does."""

    name = "blocking"
    api = sync

    def new_client(self, spread=True):
        return self.world.blocking.client(spread=spread)

    def method_name(self, name):
        return name.replace("__a", "__")

    async def limited(self, call, seconds):
        blocking, loop = self.world.blocking, self.world.loop
        blocking.interrupt = loop.create_future()
        timer = loop.call_later(seconds, blocking.interrupt.set_result, None)
        try:
            return call()
        except StopIteration:
            return END
        except Interrupt:
            raise TimeoutError from None
        finally:
            timer.cancel()
            blocking.interrupt = None

    async def sleep(self, seconds):
        self.world.loop.run_until_complete(asyncio.sleep(seconds))

    def leader_function(self, on_win, seconds):
        def function(leadership):
            begun = self.world.now
            on_win(leadership)
            try:
                leadership.wait(seconds)
            finally:
                self.ended(leadership, "wait", begun, seconds)

        return function
