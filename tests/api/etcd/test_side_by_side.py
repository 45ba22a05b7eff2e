"""
The same requests to a real etcd and to kvdb's services: the responses must be equal but
for ids, and so must codes and texts of errors.

`SIDE_BY_SIDE` is the number of sequences of requests (`make etcd-judges` tries more).
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.etcd.calls import Caller, LongResponse, call_unary
from kvdb.api.etcd.errors import EtcdError, duplicate_key, error_of
from kvdb.api.etcd.messages import (
    METHODS,
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvdb.api.etcd.server import make_services
from kvdb.api.etcd.transactions.txn_plan import keys_set_by, plan_of
from kvdb.common.lanes import Turns
from tests.api.etcd.real_etcd import real_etcd
from tests.support.local_database import LocalDatabase

pytestmark = pytest.mark.slow

SEQUENCES = int(os.environ.get("SIDE_BY_SIDE", "150"))

keys = st.sampled_from([b"a", b"a\0", b"ab", b"b", b"b\xff", b"c", b"", b"\0"])
ends = st.one_of(st.just(b""), st.sampled_from([b"a", b"b", b"c", b"\0", b"\xff"]))
values = st.sampled_from([b"", b"1", b"2", b"22"])
leases = st.sampled_from([0, 0, 0, 5, 6, -7])
maybe = st.booleans()
old = st.sampled_from([0, 0, 0, -1, 1, 2, 5, 1 << 40])


def near(steps: int) -> int:
    """Stands for a revision: `steps` before the newest, replaced before sending."""
    return (1 << 50) + steps


revisions = st.one_of(old, st.integers(-2, 12).map(near))
bounds = st.one_of(st.just(0), st.just(0), revisions)

ranges = st.builds(
    RangeRequest,
    key=keys,
    range_end=ends,
    limit=st.sampled_from([0, 0, 1, 2, -1]),
    revision=st.one_of(st.just(0), revisions),
    sort_order=st.integers(0, 2),
    sort_target=st.integers(0, 4),
    serializable=maybe,
    keys_only=maybe,
    count_only=st.sampled_from([False, False, True]),
    min_mod_revision=bounds,
    max_mod_revision=bounds,
    min_create_revision=bounds,
    max_create_revision=bounds,
)
puts = st.builds(
    PutRequest,
    key=keys,
    value=values,
    lease=leases,
    prev_kv=maybe,
    ignore_value=st.sampled_from([False, False, True]),
    ignore_lease=st.sampled_from([False, False, True]),
)
deletions = st.builds(DeleteRangeRequest, key=keys, range_end=ends, prev_kv=maybe)


@st.composite
def compares(draw: Any) -> Any:
    made = Compare(
        key=draw(keys),
        range_end=draw(ends),
        result=draw(st.integers(0, 3)),
        target=draw(st.integers(0, 4)),
    )
    number = draw(revisions)
    match draw(st.integers(0, 5)):
        case 0:
            made.version = number if number < 1 << 40 else 1
        case 1:
            made.create_revision = number
        case 2:
            made.mod_revision = number
        case 3:
            made.value = draw(values)
        case 4:
            made.lease = draw(leases)
    return made


def operations(depth: int) -> st.SearchStrategy[Any]:
    kinds = [
        st.builds(RequestOp, request_range=ranges),
        st.builds(RequestOp, request_put=puts),
        st.builds(RequestOp, request_delete_range=deletions),
    ]
    if depth:
        kinds.append(st.builds(RequestOp, request_txn=transactions(depth - 1)))
    return st.one_of(*kinds)


def transactions(depth: int) -> st.SearchStrategy[Any]:
    some = st.lists(operations(depth), max_size=3)
    return st.builds(
        TxnRequest, compare=st.lists(compares(), max_size=2), success=some, failure=some
    )


requests = st.one_of(
    ranges.map(lambda one: ("KV/Range", one)),
    puts.map(lambda one: ("KV/Put", one)),
    puts.map(lambda one: ("KV/Put", one)),
    deletions.map(lambda one: ("KV/DeleteRange", one)),
    transactions(2).map(lambda one: ("KV/Txn", one)),
    transactions(1).map(lambda one: ("KV/Txn", one)),
    st.builds(CompactionRequest, revision=revisions, physical=maybe).map(
        lambda one: ("KV/Compact", one)
    ),
    st.builds(
        LeaseGrantRequest,
        TTL=st.sampled_from([100, 200, 9_000_000_001]),
        ID=leases.filter(bool),
    ).map(lambda one: ("Lease/LeaseGrant", one)),
    st.builds(LeaseRevokeRequest, ID=leases).map(
        lambda one: ("Lease/LeaseRevoke", one)
    ),
    st.builds(LeaseTimeToLiveRequest, ID=leases, keys=maybe).map(
        lambda one: ("Lease/LeaseTimeToLive", one)
    ),
    st.just(("Lease/LeaseLeases", LeaseLeasesRequest())),
)


def changes_twice(request: Any) -> bool:
    """
    Whether a key is changed twice in a way that etcd does not notice: by a deletion
    without an end, or in a nested transaction.  kvdb refuses that, as a key changes
    once a revision.
    """
    try:
        command = plan_of(request).command
        keys_set_by(command.success)
        keys_set_by(command.failure)
    except EtcdError as error:
        if error.text != duplicate_key().text:
            return False
        text = str(request)
        return "request_txn" in text or 'range_end: "\\000"' in text
    return False


def place(message: Any, newest: int) -> None:
    """Replace the revisions made by `near`."""
    for field, value in message.ListFields():
        if field.message_type is not None:
            repeated = not hasattr(value, "ListFields")
            for one in value if repeated else [value]:
                place(one, newest)
        elif isinstance(value, int) and value > 1 << 49:
            setattr(message, field.name, max(0, newest - (value - (1 << 50))))


def without_ids(message: Any) -> Any:
    """Remove what differs between clusters."""
    for field, value in message.ListFields():
        if field.name == "header":
            value.cluster_id = value.member_id = value.raft_term = 0
        elif field.message_type is not None:
            repeated = not hasattr(value, "ListFields")
            for one in value if repeated else [value]:
                without_ids(one)
    if message.DESCRIPTOR.name == "LeaseTimeToLiveResponse" and message.TTL > 0:
        message.TTL = 100  # it runs down
        message.keys.sort()  # etcd has no order
    if message.DESCRIPTOR.name == "LeaseLeasesResponse":
        message.leases.sort(key=lambda one: one.ID)  # etcd sorts them by expiry
    return message


class Both:
    """Sends each request to both."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.channel = channel
        self.said: deque[Any] = deque(maxlen=5)
        self.differ = ""
        clock = Clock()
        self.database = LocalDatabase(clock)
        self.clock = clock
        self.services = make_services(self.database, clock, Turns(clock), None)

    def ask_etcd(self, method: str, request: Any) -> Any:
        call = self.channel.unary_unary(f"/etcdserverpb.{method}")
        try:
            data = call(request.SerializeToString(), timeout=10)
        except grpc.RpcError as error:
            failed: Any = error
            return int(failed.code().value[0]), failed.details()
        response = METHODS[f"etcdserverpb.{method}"].response
        return without_ids(response.FromString(data))

    def ask_kvdb(self, method: str, request: Any) -> Any:
        service: Any = self.services[f"etcdserverpb.{method}"]
        results: list[Any] = []
        call_unary(service, request, Caller({})).addBoth(results.append)
        while not results:
            self.database.store.compact_slice(100)
            self.clock.advance(0.1)
        [answer] = results
        if isinstance(answer, Failure):
            known = error_of(answer)
            return int(known.code), known.text
        assert not isinstance(answer, LongResponse)
        if isinstance(answer, bytes):
            answer = METHODS[f"etcdserverpb.{method}"].response.FromString(answer)
        return without_ids(answer)


@pytest.fixture(scope="module")
def both() -> Iterator[Both]:
    with real_etcd() as channel:
        both = Both(channel)
        # Before its first compaction etcd accepts some negative revisions.
        for side in (both.ask_etcd, both.ask_kvdb):
            side("KV/Compact", CompactionRequest(revision=1))
        yield both


@settings(
    max_examples=SEQUENCES,
    deadline=None,
    phases=[Phase.generate],
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(st.lists(requests, min_size=1, max_size=12))
def test_responses_are_equal(both: Both, sequence: list[tuple[str, Any]]) -> None:
    for method, request in sequence:
        place(request, both.database.store.revision)
        if method == "KV/Compact" and not request.revision:
            request.revision = 1  # etcd refuses 0 the second time only
        if method == "KV/Txn" and changes_twice(request):
            continue
        sent = type(request).FromString(request.SerializeToString())
        expected = both.ask_etcd(method, request)
        answer = both.ask_kvdb(method, sent)
        both.said.append((method, str(request), str(answer)))
        if answer != expected and not both.differ:
            # The states differ from now on, so this is what counts.
            both.differ = "\n".join(map(str, [*both.said, expected]))
        assert not both.differ, both.differ
