"""
The client of the cells that compare latencies: it sends one request at a time.

Rules: the leader's and the followers' latencies are kept apart, because a follower's
may have one more round trip, and their joint median would describe neither.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any, Final

import grpc

from benchmarks.latency import Histogram, Latency
from benchmarks.slow.client import SMALL_PREFIX, TIMEOUT_SECONDS, Call, Client
from kvdb.api.etcd import messages

PUT: Final = "put"
GET: Final = "get"
LOCK: Final = "lock and unlock"

_LOCK_PREFIX: Final = b"/lock/"
_AFTER_LOCK_PREFIX: Final = b"/lock0"

PREFIXES: Final = (SMALL_PREFIX, _LOCK_PREFIX.decode())
"""The prefixes of all keys that a `TimingClient` uses."""


def label_of(operation: str, *, at_leader: bool) -> str:
    """The name under which the latencies of `operation` at a member are reported."""
    return f"{operation} at {'the leader' if at_leader else 'a follower'}"


LABELS: Final = tuple(
    label_of(operation, at_leader=at_leader)
    for operation in (PUT, GET, LOCK)
    for at_leader in (True, False)
)
"""The names of all latencies, in the order of the report."""


def lock_request(key: bytes, lease_id: int) -> Any:
    """The transaction with which `Mutex.Lock` of etcd's client for Go takes a lock."""
    ranges, operation = messages.RangeRequest, messages.RequestOp
    owner = ranges(
        key=_LOCK_PREFIX,
        range_end=_AFTER_LOCK_PREFIX,
        limit=1,
        sort_order=ranges.ASCEND,
        sort_target=ranges.CREATE,
    )
    put = messages.PutRequest(key=key, lease=lease_id)
    is_new = messages.Compare(key=key, target="CREATE", create_revision=0)
    return messages.TxnRequest(
        compare=[is_new],
        success=[operation(request_put=put), operation(request_range=owner)],
        failure=[
            operation(request_range=ranges(key=key)),
            operation(request_range=owner),
        ],
    )


class TimingClient(Client):
    """
    Times puts, linearizable gets and uncontended locks, one after the other.

    @param addresses: the members' addresses for clients, with the leader's first.
    """

    def __init__(self, addresses: Sequence[str], seed: int) -> None:
        super().__init__(addresses, seed)
        self._histograms: dict[str, Histogram] = defaultdict(Histogram)
        self._errors: Counter[str] = Counter()
        self._rounds = 0

    def run_round(self) -> None:
        """Time each operation at the leader, and at the follower whose turn it is."""
        follower = 1 + self._rounds % (len(self._channels) - 1)
        self._rounds += 1
        for index in (0, follower):
            key = _LOCK_PREFIX + b"%x" % self._lease_ids[index]
            self._time(PUT, index, self._request(Call.PUT, index))
            self._time(GET, index, self._request(Call.GET, index))
            lock = "KV/Txn", lock_request(key, self._lease_ids[index])
            unlock = "KV/DeleteRange", messages.DeleteRangeRequest(key=key)
            self._time(LOCK, index, lock, unlock)

    def collect(self) -> tuple[int, dict[str, int], dict[str, Latency]]:
        latencies = {name: one.latency() for name, one in self._histograms.items()}
        return self._rounds * len(LABELS), dict(self._errors), latencies

    def _time(self, operation: str, index: int, *calls: tuple[str, Any]) -> None:
        """Make `calls` at the member at `index`, and time them as one `operation`."""
        label = label_of(operation, at_leader=index == 0)
        channel = self._channels[index]
        prepared = [
            (channel.unary_unary(f"/etcdserverpb.{name}"), one.SerializeToString())
            for name, one in calls
        ]
        began = time.monotonic()
        try:
            for stub, data in prepared:
                stub(data, TIMEOUT_SECONDS, self._metadata)
        except grpc.RpcError as error:
            self._errors[f"{label}: {error.details() or error.code().name}"] += 1
        else:
            self._histograms[label].add(round((time.monotonic() - began) * 1e6))
