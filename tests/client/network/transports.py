"""Every transport of the client behind one blocking interface."""

import asyncio
import functools
import inspect
import io
import operator
from contextlib import contextmanager

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread, deferToThread

from kvdb.client import Client, aio, sync
from kvdb.client.network.calls import Wiring
from kvdb.client.network.on_reactor import ReactorTransport
from tests.support.processes import PATIENCE
from tests.support.timeouts import timed

KINDS = ["treq", "blocking", "asyncio", "reactor"]
"""The transports; "reactor" serves the recipes and the long commands of `kvdbctl`."""


def over_all_transports(test):
    """Run a blocking `test` for each `kind` of transport, while the reactor runs."""

    @functools.wraps(test)
    async def in_thread(*arguments, **fixtures):
        await deferToThread(test, *arguments, **fixtures)

    return pytest.mark.parametrize("kind", KINDS)(timed(in_thread))


class Driven:
    """A client whose methods block, whichever kind it is."""

    def __init__(self, client, run):
        self._client = client
        self._run = run

    def __getattr__(self, name):
        return functools.partial(self._run, getattr(self._client, name))

    def stream(self):
        """Return the body of a streamed response, that of a backup."""
        file = io.BytesIO()
        self.snapshot(file)
        return file.getvalue()


async def _awaited(function, *arguments, **options):
    result = function(*arguments, **options)
    return await result if inspect.isawaitable(result) else result


def _on_reactor(*call, **options):
    return blockingCallFromThread(
        reactor, lambda: Deferred.fromCoroutine(_awaited(*call, **options))
    )


@contextmanager
def connect(kind, endpoints, **options):
    """Yield a client with the transport `kind`.  By default it waits patiently."""
    options = {"timeout": PATIENCE, "attempt_timeout": PATIENCE, **options}
    with asyncio.Runner() as runner:
        if kind == "blocking":
            client = Driven(sync.Client(endpoints, **options), operator.call)
        elif kind == "asyncio":
            client = Driven(
                aio.Client(endpoints, **options),
                lambda *call, **more: runner.run(_awaited(*call, **more)),
            )
        else:
            where = reactor
            if kind == "reactor":
                where = Wiring(reactor, functools.partial(ReactorTransport, reactor))
            client = Driven(Client(where, endpoints, **options), _on_reactor)
        try:
            yield client
        finally:
            client.close()
