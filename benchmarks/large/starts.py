"""
Compares the start of one member of kvdb with that of etcd, which has the same keys.

etcd is loaded for at most 20 minutes, and kvdb then gets as many keys.  Memory is read
after a count, because kvdb reads its keys only then.
"""

from __future__ import annotations

import json
import signal
import time
from itertools import islice
from typing import Final

import grpc
from attrs import frozen

from benchmarks.dialect import Request, ask
from benchmarks.large.cluster import STEP_SECONDS
from benchmarks.large.data import RANGE_OF_ALL, Data
from benchmarks.process import PATIENCE_SECONDS, Failed, Usage
from benchmarks.systems.base import HttpCluster, Tell
from benchmarks.systems.etcd import QUOTA_BYTES
from kvdb.api.etcd.messages import TxnRequest
from tests.support.host import until

LOAD_SECONDS: Final = 1200
"""The longest time for which etcd is loaded."""

PUTS_PER_TRANSACTION: Final = 128
"""The most that etcd accepts by default."""

TRANSACTION_BYTES: Final = 1 << 20
TRANSACTIONS_IN_FLIGHT: Final = 4

QUOTA_FACTOR: Final = 4
"""etcd's quota, as a multiple of the size of kvdb's store."""

SNAPSHOT_COUNT: Final = 1000
"""The log entries between two of etcd's snapshots.  With its default of 100,000, it
would hold the whole load in memory, and read it again at its start."""


@frozen(slots=True)
class Start:
    """
    @ivar seconds: the time from a member's start until it serves.
    @ivar count_seconds: the time that it then takes to count all keys.  kvdb does in
        its first count what etcd does at its start, so `usage` is taken after that.
    """

    seconds: float
    count_seconds: float
    usage: Usage


def etcd_options(data: Data) -> list[str]:
    """The options with which etcd can take `data`."""
    quota = max(QUOTA_BYTES, QUOTA_FACTOR * data.size_bytes)
    return [f"--quota-backend-bytes={quota}", f"--snapshot-count={SNAPSHOT_COUNT}"]


def load_etcd(etcd: HttpCluster, data: Data, tell: Tell) -> int:
    """
    Write `data` to a new etcd for at most `LOAD_SECONDS`; return the number of keys.

    @raise Failed: a write has failed.
    """
    [member] = etcd.members
    items, loaded = data.items(), 0
    puts = max(1, min(PUTS_PER_TRANSACTION, TRANSACTION_BYTES // data.value_bytes))
    deadline = time.monotonic() + LOAD_SECONDS
    with grpc.insecure_channel(member.address) as channel:
        transact = channel.unary_unary("/etcdserverpb.KV/Txn")
        while loaded < data.keys and time.monotonic() < deadline:
            calls, before = [], loaded
            for _ in range(TRANSACTIONS_IN_FLIGHT):
                request = TxnRequest()
                for key, value in islice(items, puts):
                    put = request.success.add().request_put
                    put.key, put.value = key, value
                calls.append(transact.future(request.SerializeToString(), STEP_SECONDS))
                loaded += len(request.success)
            for call in calls:
                if error := call.exception():
                    raise Failed(f"loading etcd: {error.details()}")
            tell(loaded - before)
    return loaded


def time_start(cluster: HttpCluster, data: Data) -> Start:
    """
    Stop the only member of `cluster`, and measure its next start.

    @raise Failed: it did not start, or does not have the keys of `data`.
    """
    [member] = cluster.members
    member.process.signal(signal.SIGTERM)
    member.process.wait(4 * PATIENCE_SECONDS)
    began = time.monotonic()
    member.process.start()

    def serves() -> bool:
        member.process.require_alive()
        return cluster.is_ready(member)

    until(serves, f"{member.process.name} serves", STEP_SECONDS)
    serving = time.monotonic()
    body = json.dumps({**RANGE_OF_ALL, "count_only": True}).encode()
    request = Request("POST", "/v3/kv/range", body)
    answer = ask(member.address, request, STEP_SECONDS, tls=member.tls)
    if answer is None or answer.json().get("count") != str(data.keys):
        raise Failed(f"{member.process.name} does not count {data.keys} keys")
    return Start(serving - began, time.monotonic() - serving, member.process.usage())
