"""
The requests of the suite slow, and the gRPC client that sends them to one cluster.

Each member gets a put, a linearizable get and a renewal each second.  With limited
bandwidth, they also take turns to get a put of 1 MB every 10 s.  A request fails if it
gets an error, finds its lease expired, or takes over 15 s, which exceeds both stores'
own limits.

Rules: requests start on a fixed schedule, whether or not earlier ones have ended, so
that every store gets the same requests.  No request is retried.
"""

from __future__ import annotations

import enum
import queue
import random
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any, Final

import grpc

from benchmarks.accounts import PASSWORD, USER
from benchmarks.latency import Histogram, Latency
from benchmarks.process import Failed
from kvdb.api.etcd import messages

TIMEOUT_SECONDS: Final = 15.0
"""The client's time limit, which is longer than the stores' own limits."""

LEASE_SECONDS: Final = 20
"""The TTL of the leases.  Each member gets the renewals of one lease, one a second."""

STEPS_PER_SECOND: Final = 9
"""Small requests per second: a put, a get and a renewal for each of three members."""

LARGE_PUT_STEPS: Final = 10 * STEPS_PER_SECOND
"""Steps between large puts.  The thinnest link needs less than half of that time."""

SMALL_PREFIX: Final = "/small/"
SMALL_VALUE_BYTES: Final = 64
LARGE_VALUE_BYTES: Final = 1_000_000

Metadata = list[tuple[str, str]]

_STATUS: Final = "Maintenance/Status"
_CHANNEL_OPTIONS: Final = [("grpc.enable_retries", 0), ("grpc.enable_http_proxy", 0)]


class Call(enum.Enum):
    """A kind of request, with its name in the report."""

    PUT = "put"
    GET = "get"
    RENEWAL = "renewal"
    LARGE_PUT = "large put"


def calls_at(step: int, members: int, *, large_values: bool) -> list[tuple[Call, int]]:
    """The requests that start at a step, each with the index of its member."""
    small = (Call.PUT, Call.GET, Call.RENEWAL)
    turn, position = divmod(step, len(small))
    calls = [(small[position], turn % members)]
    if large_values and step % LARGE_PUT_STEPS == 0:
        calls.append((Call.LARGE_PUT, step // LARGE_PUT_STEPS % members))
    return calls


class Client:
    """
    Sends requests to the members of one cluster, as a context manager.

    @param addresses: the members' addresses for clients.
    """

    def __init__(self, addresses: Sequence[str], seed: int) -> None:
        self._channels = [
            grpc.insecure_channel(address, _CHANNEL_OPTIONS) for address in addresses
        ]
        self._random = random.Random(seed)
        self._lease_ids: list[int] = []
        self._metadata: Metadata = []
        self._root_metadata: Metadata = []
        self._ended: queue.SimpleQueue[tuple[Call, float, Any]] = queue.SimpleQueue()
        # grpcio cancels a call whose future is no longer referenced.
        self._futures: list[Any] = []

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        for channel in self._channels:
            channel.close()

    def log_in(self) -> None:
        """
        Send the token of the user in `benchmarks.accounts` with all further requests.

        @raise Failed: the login was refused.
        """
        self._metadata, self._root_metadata = map(self._token_of, (USER, "root"))

    def _token_of(self, name: str) -> Metadata:
        request = messages.AuthenticateRequest(name=name, password=PASSWORD)
        future = self._start(0, "Auth/Authenticate", request)
        if error := future.exception():
            raise Failed(f"the login has failed: {error.details()}")
        response = messages.AuthenticateResponse.FromString(future.result())
        return [("token", response.token)]

    def grant_leases(self, seconds: int = LEASE_SECONDS) -> None:
        """
        Grant one lease with a TTL of `seconds` through each member.

        @raise Failed: a lease was not granted.
        """
        request = messages.LeaseGrantRequest(TTL=seconds)
        for index in range(len(self._channels)):
            future = self._start(index, "Lease/LeaseGrant", request)
            if error := future.exception():
                raise Failed(f"a lease was not granted: {error.details()}")
            self._lease_ids.append(
                messages.LeaseGrantResponse.FromString(future.result()).ID
            )

    def term(self) -> int:
        """
        The highest Raft term that a member reports.

        @raise Failed: no member responded.
        """
        futures = [
            self._start(index, _STATUS, messages.StatusRequest())
            for index in range(len(self._channels))
        ]
        terms = [
            messages.StatusResponse.FromString(future.result()).raftTerm
            for future in futures
            if future.exception() is None
        ]
        if not terms:
            raise Failed(f"no member reports its term: {futures[0].details()}")
        return int(max(terms))

    def send(self, call: Call, index: int) -> None:
        """Start a request to the member at `index`, without waiting for its end."""
        method, request = self._request(call, index)
        began = time.monotonic()
        future = self._start(index, method, request)
        self._futures.append(future)
        future.add_done_callback(
            lambda _: self._ended.put((call, time.monotonic() - began, future))
        )

    def collect(self) -> tuple[int, dict[str, int], dict[str, Latency]]:
        """
        Wait until all requests have ended.

        @return: the number of requests, the failures by kind of request and message,
            and the latencies of the successful requests by kind.
        """
        errors: Counter[str] = Counter()
        histograms: dict[str, Histogram] = defaultdict(Histogram)
        for _ in self._futures:
            call, seconds, future = self._ended.get()
            if error := error_of(call, future):
                errors[f"{call.value}: {error}"] += 1
            else:
                histograms[call.value].add(round(seconds * 1e6))
        latencies = {name: one.latency() for name, one in histograms.items()}
        return len(self._futures), dict(errors), latencies

    def _request(self, call: Call, index: int) -> tuple[str, Any]:
        key = f"{SMALL_PREFIX}{index}".encode()
        if call is Call.GET:
            return "KV/Range", messages.RangeRequest(key=key)
        if call is Call.RENEWAL:
            # This is a stream of one request and one response, which on the wire is
            # the same as a unary call.
            request = messages.LeaseKeepAliveRequest(ID=self._lease_ids[index])
            return "Lease/LeaseKeepAlive", request
        size = SMALL_VALUE_BYTES
        if call is Call.LARGE_PUT:
            key, size = b"/large", LARGE_VALUE_BYTES
        return "KV/Put", messages.PutRequest(
            key=key, value=self._random.randbytes(size)
        )

    def _start(self, index: int, method: str, request: Any) -> Any:
        """Start a call, and return the future of its serialized response."""
        stub = self._channels[index].unary_unary(f"/etcdserverpb.{method}")
        # etcd tells its status only to root.
        login = self._root_metadata if method == _STATUS else self._metadata
        return stub.future(request.SerializeToString(), TIMEOUT_SECONDS, login)


def error_of(call: Call, future: Any) -> str | None:
    """Why a finished request counts as failed, or None if it succeeded."""
    if error := future.exception():
        return str(error.details() or error.code().name)
    if call is Call.RENEWAL:
        # etcd's API reports a lost lease as a successful renewal without a TTL.
        response = messages.LeaseKeepAliveResponse.FromString(future.result() or b"")
        if response.TTL <= 0:
            return "the lease has expired"
    return None
