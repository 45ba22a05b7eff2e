"""
Compares the start of one member of kvdb with that of etcd, which has the same keys.
"""

from __future__ import annotations

import signal
import time
from itertools import islice
from typing import Final

import grpc
from attrs import frozen

from benchmarks.large.cluster import STEP_SECONDS
from benchmarks.large.data import Data
from benchmarks.process import PATIENCE_SECONDS, Failed, Usage
from benchmarks.systems.base import HttpCluster, Tell
from kvdb.etcd.messages import TxnRequest
from tests.support.host import until

LOAD_SECONDS: Final = 1200
"""The longest time for which etcd is loaded."""

PUTS_PER_TRANSACTION: Final = 128
"""The most that etcd accepts by default."""

TRANSACTION_BYTES: Final = 1 << 20
TRANSACTIONS_IN_FLIGHT: Final = 4

QUOTA_FACTOR: Final = 4
"""etcd's quota, as a multiple of the size of kvdb's store."""


@frozen(slots=True)
class Start:
    """The time from a member's start until it serves, and its resources by then."""

    seconds: float
    usage: Usage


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


def time_start(cluster: HttpCluster) -> Start:
    """
    Stop the only member of `cluster`, and measure its next start.

    @raise Failed: it did not start.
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
    return Start(time.monotonic() - began, member.process.usage())
