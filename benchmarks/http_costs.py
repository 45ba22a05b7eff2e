"""
The suite http-costs: a member's CPU time for ordinary HTTP requests.

Each kind of request is compared with a bare get or put, which has no optional header or
parameter.  A round measures every kind once, so that a slow period of the machine
affects a request and its bare counterpart alike.  The members have no peers and no TLS,
whose costs are equal for all requests and would hide the differences.
"""

from __future__ import annotations

import json
import secrets
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

from attrs import frozen

from benchmarks import accounts
from benchmarks.answers import Answers, BadAnswer
from benchmarks.dialect import Request
from benchmarks.process import LOOPBACK, PATIENCE_SECONDS, Failed
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.systems.base import Member
from benchmarks.systems.kvdb import Kvdb

SUITE: Final = "http-costs"

CPU_TIME: Final = "member's CPU time"
RATIO: Final = "against a bare request"
"""The names of the two columns in the report."""

CONNECTIONS: Final = 32
BATCHES: Final = 25
"""A measurement sends one request on each connection, this many times."""

LISTED_KEYS: Final = 10
VALUE: Final = b"v" * 100
LEASE: Final = "00000000000000a1"
LEASE_TTL_SECONDS: Final = 3600
READ_BYTES: Final = 1 << 16

BARE_GET: Final = "bare get"
BARE_PUT: Final = "bare put"


@frozen(slots=True)
class Shape:
    """
    A kind of request.

    @ivar bare: the name of the shape that it is compared with.
    @ivar request: returns the request with the given number in a measurement.
    @ivar goal: the highest acceptable ratio to the bare request; None for no goal.
    @ivar setup: returns a write that must precede the request with the given number,
        and is not measured.
    @ivar needs_accounts: whether it goes to the member with access control.
    """

    bare: str
    request: Callable[[int], Request]
    goal: float | None = None
    setup: Callable[[int], Request] | None = None
    needs_accounts: bool = False


def _key(number: int) -> str:
    return f"/key/{number % CONNECTIONS}"


def _get(number: int, headers: dict[str, str]) -> Request:
    return Request("GET", _key(number), headers=headers)


def _put(number: int, headers: dict[str, str]) -> Request:
    return Request("PUT", _key(number), VALUE, headers)


def _idempotency() -> dict[str, str]:
    return {"Idempotency-Key": f'"{secrets.token_hex(16)}"'}


def _proxied() -> dict[str, str]:
    return {"X-Forwarded-For": "192.0.2.1", "X-Request-Id": secrets.token_hex(16)}


def _traced() -> dict[str, str]:
    parent = f"00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-01"
    return {"traceparent": parent, "tracestate": f"app={secrets.token_hex(8)}"}


def _transaction(number: int) -> Request:
    document = {
        "if": [{"key": _key(number), "exists": True}],
        "then": [{"put": _key(number), "value": VALUE.decode()}],
    }
    return Request("POST", "/_/txn", json.dumps(document).encode(), _idempotency())


SHAPES: Final = {
    BARE_GET: Shape(BARE_GET, lambda n: _get(n, {})),
    "get behind a proxy": Shape(BARE_GET, lambda n: _get(n, _proxied()), goal=2),
    "get with tracing headers": Shape(BARE_GET, lambda n: _get(n, _traced()), goal=2),
    "get of a key with an encoded character": Shape(
        BARE_GET, lambda n: Request("GET", f"/key%3A{n % CONNECTIONS}"), goal=2
    ),
    "get with a token": Shape(
        BARE_GET,
        lambda n: _get(n, {"Authorization": f"Bearer {accounts.TOKEN}"}),
        goal=2,
        needs_accounts=True,
    ),
    f"list of {LISTED_KEYS} keys": Shape(
        BARE_GET, lambda _: Request("GET", f"/_/kv?prefix=/key/&limit={LISTED_KEYS}")
    ),
    BARE_PUT: Shape(BARE_PUT, lambda n: _put(n, {})),
    "put with an idempotency key": Shape(
        BARE_PUT, lambda n: _put(n, _idempotency()), goal=2
    ),
    "conditional put": Shape(BARE_PUT, lambda n: _put(n, {"If-Match": "*"}), goal=2),
    "put with a lease": Shape(
        BARE_PUT,
        lambda n: Request("PUT", f"/leased{_key(n)}?lease={LEASE}", VALUE),
        goal=2,
    ),
    "deletion": Shape(
        BARE_PUT,
        lambda n: Request("DELETE", f"/deleted/{n}"),
        goal=2,
        setup=lambda n: Request("PUT", f"/deleted/{n}", VALUE),
    ),
    "lease renewal": Shape(BARE_PUT, lambda _: Request("POST", f"/_/leases/{LEASE}")),
    "transaction with one condition and one put": Shape(BARE_PUT, _transaction, goal=3),
}
"""The shapes by their names in the report.  Each follows its bare request."""


@frozen(slots=True)
class _Connections:
    """`CONNECTIONS` open connections to one member."""

    member: Member
    sockets: Sequence[socket.socket]

    def send(self, requests: Sequence[Request]) -> float:
        """
        Send the requests, one on each connection at a time.

        @return: the member's CPU time per request, in microseconds.
        @raise Failed, BadAnswer, OSError: a request did not succeed.
        """
        encoded = [request.encode(self.member.address) for request in requests]
        before = self.member.process.usage().cpu_seconds
        for first in range(0, len(encoded), CONNECTIONS):
            batch = encoded[first : first + CONNECTIONS]
            for connection, data in zip(self.sockets, batch, strict=False):
                connection.sendall(data)
            for place, connection in enumerate(self.sockets[: len(batch)]):
                _expect_success(connection, requests[first + place])
        return (self.member.process.usage().cpu_seconds - before) / len(requests) * 1e6


def _expect_success(connection: socket.socket, request: Request) -> None:
    parser = Answers()
    while data := connection.recv(READ_BYTES):
        for status in parser.take(data):
            if 200 <= status < 300:
                return
            raise Failed(f"{request.method} {request.path} has the status {status}")
    raise Failed(f"{request.method} {request.path} got no response")


@contextmanager
def _filled_member(run: Run) -> Iterator[_Connections]:
    """Start a member, and create the keys and the lease that the shapes use."""
    with run.cluster(Kvdb, 1) as cluster, ExitStack() as stack:
        (member,) = cluster.members
        address = (LOOPBACK, int(member.address.rpartition(":")[2]))
        sockets = [
            stack.enter_context(socket.create_connection(address, PATIENCE_SECONDS))
            for _ in range(CONNECTIONS)
        ]
        lease = json.dumps({"id": LEASE, "ttl": LEASE_TTL_SECONDS}).encode()
        writes = [Request("POST", "/_/leases", lease)]
        for number in range(CONNECTIONS):
            writes += [_put(number, {}), Request("PUT", f"/key:{number}", VALUE)]
        connections = _Connections(member, sockets)
        connections.send(writes)
        yield connections


def http_costs(run: Run) -> None:
    """Run the suite http-costs: one member without access control, and one with it."""
    try:
        with _filled_member(run) as plain, _filled_member(run) as guarded:
            accounts.enable_accounts(guarded.member.address, None, "/key/")
            # The first requests import modules, and check the password with scrypt.
            _round(plain, guarded, batches=1)
            with run.progress.part(SUITE, run.settings.rounds) as tell:
                for number in range(1, run.settings.rounds + 1):
                    _record(run, number, _round(plain, guarded, BATCHES))
                    tell(1)
    except (Failed, BadAnswer, OSError) as error:
        failed = Cost(SUITE, "all requests", CPU_TIME, "µs", 1, None, str(error))
        run.results.costs.append(failed)


def _round(
    plain: _Connections, guarded: _Connections, batches: int
) -> dict[str, float]:
    """Return the microseconds of CPU time per request of each shape."""
    numbers = range(batches * CONNECTIONS)
    microseconds = {}
    for name, shape in SHAPES.items():
        connections = guarded if shape.needs_accounts else plain
        if shape.setup is not None:
            connections.send([shape.setup(number) for number in numbers])
        requests = [shape.request(number) for number in numbers]
        microseconds[name] = connections.send(requests)
    return microseconds


def _record(run: Run, number: int, microseconds: dict[str, float]) -> None:
    for name, shape in SHAPES.items():
        ratio = microseconds[name] / microseconds[shape.bare]
        run.results.costs += [
            Cost(SUITE, name, CPU_TIME, "µs", number, microseconds[name]),
            Cost(SUITE, name, RATIO, "", number, ratio),
        ]
