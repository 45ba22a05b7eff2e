"""
The suite client: the CPU time that the Python client costs its program.

Each call is compared with the same request from `http.client`, and a whole program with
one that uses `urllib`.  The calls run in this process, one at a time.
"""

from __future__ import annotations

import asyncio
import json
import resource
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from typing import Any, Final

from benchmarks.process import LOOPBACK, PATIENCE_SECONDS, Failed, run_to_end
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.systems.kvdb import Kvdb
from kvdb.client import TLS, ClientError, aio, sync

SUITE: Final = "client"

TIMED_CALLS: Final = 100
"""The number of calls in one measurement."""

STANDARD: Final = "standard library"
"""The name in the report of `http.client` and `urllib`."""

BLOCKING: Final = "blocking"
ASYNCIO: Final = "asyncio"
"""The names in the report of kvdb's clients."""

WHOLE_PROGRAM: Final = "program with one get"
"""The name in the report of a run of one of `PROGRAMS`."""

KEY: Final = "/key"
VALUE: Final = "v" * 100
TXN: Final = {
    "if": [{"key": KEY, "exists": True}],
    "then": [{"put": KEY, "value": VALUE}],
}

CALLS: Final[dict[str, tuple[Callable[[Any], Any], tuple[str, str, str | None]]]] = {
    "put": (lambda client: client.put(KEY, VALUE), ("PUT", KEY, VALUE)),
    "get": (lambda client: client.get(KEY), ("GET", KEY, None)),
    "transaction": (
        lambda client: client.txn_json(TXN),
        ("POST", "/_/txn", json.dumps(TXN)),
    ),
}
"""Each call of a client, and the method, path and body of its request."""

PROGRAMS: Final = {
    STANDARD: "from urllib.request import ProxyHandler, build_opener\n"
    "build_opener(ProxyHandler({{}})).open('{url}{key}').read()",
    BLOCKING: "from kvdb.client.sync import Client\n"
    "with Client('{url}') as client: client.get('{key}')",
}
"""The programs that read one key."""


def row_name(call: str) -> str:
    """The name in the report of the CPU time of `call`."""
    return f"{call}: CPU time"


def python_client(run: Run) -> None:
    """Run the suite client: one member without TLS, and one with it."""
    for tls in (False, True):
        run.progress.say(f"{SUITE}: {'with' if tls else 'without'} TLS")
        try:
            with run.serving(Kvdb, 1, tls=tls) as system:
                assert isinstance(system, Kvdb), system
                for number in range(1, run.settings.rounds + 1):
                    for what, kind, unit, value in _round(system):
                        cost = Cost(SUITE, row_name(what), kind, unit, number, value)
                        run.results.costs.append(cost)
        except (Failed, ClientError, OSError) as error:
            failed = Cost(SUITE, "all calls", BLOCKING, "µs", 1, None, str(error))
            run.results.costs.append(failed)


def _round(system: Kvdb) -> Iterator[tuple[str, str, str, float]]:
    """Yield what was measured, with which client, the unit, and the value."""
    port = int(system.leader().address.rpartition(":")[2])
    url, tls = system.url(port), None
    connection = HTTPConnection(LOOPBACK, port, PATIENCE_SECONDS)
    if system.certificates is not None:
        tls = TLS.from_files(system.certificates.ca_file)
        context = system.certificates.client_context()
        connection = HTTPSConnection(
            LOOPBACK, port, timeout=PATIENCE_SECONDS, context=context
        )
    with closing(connection), sync.Client(url, tls=tls) as client:
        for name, (call, request) in CALLS.items():
            what = name if tls is None else f"{name} with TLS"
            yield what, STANDARD, "µs", _timed(partial(_ask, connection, *request))
            yield what, BLOCKING, "µs", _timed(partial(call, client))
            timed = _timed_in_task(aio.Client(url, tls=tls), call)
            yield what, ASYNCIO, "µs", asyncio.run(timed)
    if tls is None:
        for kind, program in PROGRAMS.items():
            cost = _program_milliseconds(program.format(url=url, key=KEY))
            yield WHOLE_PROGRAM, kind, "ms", cost


def _ask(connection: HTTPConnection, method: str, path: str, body: str | None) -> None:
    connection.request(method, path, body and body.encode())
    response = connection.getresponse()
    response.read()
    if response.status >= 300:
        raise Failed(f"{method} {path} has the status {response.status}")


def _timed(call: Callable[[], object]) -> float:
    call()  # connects, and imports what the call needs
    before = time.process_time()
    for _ in range(TIMED_CALLS):
        call()
    return (time.process_time() - before) / TIMED_CALLS * 1e6


async def _timed_in_task(client: aio.Client, call: Callable[[Any], Any]) -> float:
    async with client:
        await call(client)
        before = time.process_time()
        for _ in range(TIMED_CALLS):
            await call(client)
        return (time.process_time() - before) / TIMED_CALLS * 1e6


def _program_milliseconds(program: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run_to_end([sys.executable, "-c", program], PATIENCE_SECONDS)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
