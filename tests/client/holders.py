"""The three clients behind one blocking interface, with their renewals running."""

import asyncio
import contextlib
import functools
import inspect
import threading

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread, deferToThread

from kvdb.client import Client, aio, sync
from tests.support.processes import PATIENCE, until
from tests.support.timeouts import timed

KINDS = ["twisted", "blocking", "asyncio"]


def in_thread(test):
    """Run a blocking `test` while the reactor runs."""

    @functools.wraps(test)
    async def running(*arguments, **fixtures):
        await deferToThread(test, *arguments, **fixtures)

    return timed(running)


def over_all_clients(test):
    """Run a blocking `test` for each `kind` of client."""
    return pytest.mark.parametrize("kind", KINDS)(in_thread(test))


async def _awaited(function, *arguments):
    result = function(*arguments)
    return await result if inspect.isawaitable(result) else result


class Holder:
    """
    A program with one client.

    @ivar run: calls a function where the client lives, and waits for its result.
    """

    def __init__(self, client, run, is_blocking):
        self.client, self.run = client, run
        prefix = "__" if is_blocking else "__a"
        self._enter, self._exit = f"{prefix}enter__", f"{prefix}exit__"

    def enter(self, make):
        """Enter the block of what `make` returns for the client, and return that."""
        block = self.run(lambda: [make(self.client)])[0]
        self.run(getattr(block, self._enter))
        return block

    def exit(self, block):
        """Leave a block."""
        self.run(getattr(block, self._exit), None, None, None)


@contextlib.contextmanager
def _loop_in_thread():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield lambda *call: asyncio.run_coroutine_threadsafe(
            _awaited(*call), loop
        ).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(PATIENCE)
        loop.close()


def _on_reactor(*call):
    return blockingCallFromThread(
        reactor, lambda: Deferred.fromCoroutine(_awaited(*call))
    )


@contextlib.contextmanager
def holder(kind, endpoints, **options):
    """Yield a `Holder` with a client of this `kind`, which prefers the first URL."""
    options = {"timeout": PATIENCE, "spread": False, **options}
    with contextlib.ExitStack() as stack:
        if kind == "blocking":
            client, run = sync.Client(endpoints, **options), lambda f, *a: f(*a)
        elif kind == "asyncio":
            client = aio.Client(endpoints, **options)
            run = stack.enter_context(_loop_in_thread())
        else:
            client, run = Client(reactor, endpoints, **options), _on_reactor
        stack.callback(run, client.close)
        yield Holder(client, run, kind == "blocking")


def outlast_ttl(*leases):
    """Wait for the whole TTL of some leases, and fail as soon as one is lost."""
    end = reactor.seconds() + max(one.ttl for one in leases)

    def have_lived():
        is_over = reactor.seconds() > end
        assert not any(one.is_lost for one in leases), "a lease is lost"
        return is_over

    until(have_lived, "the leases have outlasted their TTL")
