"""`KV/Txn`, compared with the simulator's model of the store."""

from __future__ import annotations

from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.task import Clock

from kvdb.api.etcd.calls import Services, call_unary
from kvdb.api.etcd.messages import (
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from kvdb.api.etcd.services.kv import KV
from kvdb.api.etcd.transactions import txn_response
from kvdb.api.etcd.transactions.txn import Txn
from kvdb.api.queries.range_query import CHECKED_AFTER
from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.common.lanes import TURN_SECONDS, Lane
from kvdb.core.store import store_reads
from kvdb.core.store.commands import Record
from kvdb.core.store.store import Store
from kvdb.core.store.store_reads import MAX_OPEN_RANGES
from kvdb.core.store.transaction import Compare, DeleteKeys, PutKey, Relation, Target
from simulation.checks.model import Read, Request, Step, agrees, carry_out
from simulation.workload.grpc_calls import GrpcReply
from simulation.workload.request_forms import GRPC
from tests.api.etcd.calling import CALLER, Api, backend_of
from tests.support.local_database import LocalDatabase

KEYS = (b"/a", b"/a/1", b"/a/2", b"/b", b"/c")
RANGES = (with_prefix(b"/a"), KeyRange(b"/a/2", b"/c"), KeyRange(b"/b", None))


def draw_steps(random: Random) -> list[Step]:
    """Operations that change no key twice."""
    steps: list[Step] = []
    put = random.sample(KEYS, 2)
    for _ in range(random.randint(1, 6)):
        kind = random.randrange(4)
        keys = random.choice((*RANGES, one_key(random.choice(KEYS))))
        if kind == 0 and put:
            value = b"%d" % random.getrandbits(30)
            steps.append(PutKey(put.pop(), value, 0))
        elif kind == 1:
            steps.append(DeleteKeys(keys))
        else:
            limit, count_only = random.choice((0, 0, 1, 2)), random.random() < 0.2
            steps.append(Read(keys, limit, count_only))
    puts = [step.key for step in steps if isinstance(step, PutKey)]
    return [
        step
        for step in steps
        if not isinstance(step, DeleteKeys) or not any(key in step.keys for key in puts)
    ]


def draw(random: Random, state: dict[bytes, Record]) -> Request:
    """A transaction whose compare often holds."""
    key = random.choice(KEYS)
    known = state[key].mod_revision if key in state else 0
    relation = random.choice((Relation.EQUAL, Relation.EQUAL, Relation.GREATER))
    compare = Compare(one_key(key), Target.MOD, relation, known)
    return Request(1, 0.0, [compare], draw_steps(random), draw_steps(random))


def answer(services: Services, request: Request) -> Any:
    """The response to a request, which needs no turn of the reactor."""
    method, message = GRPC.encode(request, "")
    service: Any = services[method]
    found: list[Any] = []
    call_unary(service, message, CALLER).addBoth(found.append)
    return GrpcReply(0, "", TxnResponse.FromString(found[0]))


@pytest.mark.parametrize("short_keys", [0, 1, 512])
@pytest.mark.parametrize("seed", range(10))
def test_responses_are_those_of_the_model(
    monkeypatch: pytest.MonkeyPatch, seed: int, short_keys: int
) -> None:
    monkeypatch.setattr(store_reads, "SHORT_RANGE_KEYS", short_keys)
    random, clock = Random(seed), Clock()
    database = LocalDatabase(clock)
    services = Txn(KV(backend_of(database, clock))).services()
    state: dict[bytes, Record] = {}
    for _ in range(20):
        request = draw(random, state)
        before = database.store.revision
        GRPC.decode(request, answer(services, request))
        effect = carry_out(request, state, before + 1)
        assert agrees(request, effect), f"{request}\nexpected {effect}"
        assert request.revision == before + bool(effect.changes)
        for key, record in effect.changes:
            if record is None:
                del state[key]
            else:
                state[key] = record
    assert len(database.store.open_ranges) == 0, "all views are closed"


class World:
    """A database, and transactions on it."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.api = Api(
            Txn(KV(backend_of(self.database, self.clock))).services(), self.clock
        )

    def txn(self, *operations: Any) -> Any:
        return self.api.call("KV/Txn", TxnRequest(success=operations))


def get(key: bytes, end: bytes = b"", **more: Any) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, range_end=end, **more))


def put(key: bytes, value: bytes = b"") -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value))


def test_a_short_range_needs_no_view_and_no_turn() -> None:
    world = World()
    world.txn(put(b"a", b"1"))
    with patch.object(Store, "open_range_before", side_effect=AssertionError):
        done = world.txn(put(b"b"), get(b"a", b"z", limit=5))
    assert done["responses"][1]["response_range"]["count"] == "2"
    assert not world.clock.calls


def test_short_ranges_wait_once_the_turn_is_over() -> None:
    world = World()
    world.txn(*[put(b"a%d" % number) for number in range(CHECKED_AFTER)])
    read = Store.short_range

    def slow_read(*arguments: Any) -> Any:
        world.clock.rightNow += TURN_SECONDS
        return read(*arguments)

    with patch.object(Store, "short_range", autospec=True) as short_range:
        short_range.side_effect = slow_read
        done = world.txn(*[get(b"a", b"z")] * 10)
    assert short_range.call_count == 2
    counts = [one["response_range"]["count"] for one in done["responses"]]
    assert counts == [str(CHECKED_AFTER)] * 10


def test_errors_have_the_precedence_of_etcd() -> None:
    world = World()
    twice, long_key = [put(b"a"), put(b"a")], put(bytes(5000))
    large = put(b"b", bytes(2 << 20))
    for success, failure, error in [
        (twice, [get(b"")] * 129, "too many operations"),
        (twice, [get(b"")], "key is not provided"),
        ([large, long_key, *twice], [], "duplicate key"),
        ([large], twice, "duplicate key"),
        ([large, long_key], twice, "5000"),
        ([large], [], "request is too large"),
    ]:
        request = TxnRequest(success=success, failure=failure)
        assert error in world.api.call("KV/Txn", request)


def test_reads_share_one_long_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_reads, "SHORT_RANGE_KEYS", 0)
    world = World()
    world.txn(put(b"a", b"1"))
    others: list[Any] = [object() for _ in range(MAX_OPEN_RANGES - 1)]
    world.database.store.open_ranges.update(others)
    every = get(b"a", b"z"), put(b"b"), get(b"a", b"z"), get(b"a", b"c")
    done = world.txn(*every)
    counts = [one["response_range"]["count"] for one in done["responses"][::2]]
    assert counts == ["1", "2"]
    assert len(world.database.store.open_ranges) == len(others)
    world.database.store.open_ranges.add(object())  # type: ignore[arg-type]
    assert f"{MAX_OPEN_RANGES} ranges are being read" in world.txn(get(b"a", b"z"))
    # A read of one key is none.
    done = world.txn(get(b"a"), put(b"a", b"2"), get(b"a"), get(b"a", revision=2))
    found = [one["response_range"]["kvs"][0] for one in done["responses"][::2]]
    assert [one["value"] for one in found] == ["MQ==", "Mg=="]
    assert done["responses"][3]["response_range"]["kvs"][0]["value"] == "MQ=="


@pytest.mark.parametrize("end", [b"", b"b"])
def test_all_reads_together_are_bounded(
    monkeypatch: pytest.MonkeyPatch, end: bytes
) -> None:
    monkeypatch.setattr(txn_response, "MAX_RESPONSE_BYTES", 5_000)
    world = World()
    world.txn(put(b"a", bytes(1_000)))
    assert len(world.txn(*[get(b"a", end)] * 5)["responses"]) == 5
    too_large = "etcdserver: request is too large: the response would exceed 5000 bytes"
    assert world.txn(*[get(b"a", end)] * 6) == too_large
    refused = world.txn(put(b"b"), *[get(b"a", end)] * 6)
    assert refused == too_large
    assert world.database.store.get(b"b") is None
    assert world.txn(put(b"b"), *[get(b"a", end, keys_only=True)] * 6)["succeeded"]
    assert not world.database.store.open_ranges


@pytest.mark.parametrize("is_late", [False, True])
def test_a_postponed_read_of_a_key_counts_like_any_other(
    monkeypatch: pytest.MonkeyPatch, is_late: bool
) -> None:
    monkeypatch.setattr(txn_response, "MAX_RESPONSE_BYTES", 5_000)
    world = World()
    world.txn(put(b"a", bytes(6_000)))
    monkeypatch.setattr(Lane, "is_over", lambda _: is_late)
    response = world.txn(put(b"b"), get(b"a", b"b"), get(b"missing"))
    assert len(response["responses"]) == 3


@pytest.mark.parametrize("is_late", [False, True])
def test_a_postponed_read_of_a_key_keeps_its_revision(
    monkeypatch: pytest.MonkeyPatch, is_late: bool
) -> None:
    world = World()
    world.txn(put(b"a", b"old"))
    revision = world.database.store.revision
    world.txn(put(b"a", b"new"))
    monkeypatch.setattr(Lane, "is_over", lambda _: is_late)
    response = world.txn(put(b"b"), get(b"a", revision=revision))
    [found] = response["responses"][1]["response_range"]["kvs"]
    assert int(found["mod_revision"]) == revision


def test_the_keys_that_it_sets_count_towards_a_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(txn_response, "MAX_RESPONSE_BYTES", 5_000)
    world = World()
    refused = world.txn(put(b"a", bytes(3_000)), *[get(b"a", b"z")] * 3)
    assert refused.endswith("the response would exceed 5000 bytes")
    assert world.database.store.get(b"a") is None


def test_nested_operations_are_bounded() -> None:
    world = World()
    inner = RequestOp(request_txn=TxnRequest(success=[get(b"a")] * 60))
    assert world.txn(*[inner] * 60)["succeeded"]
    nested = RequestOp(
        request_txn=TxnRequest(success=[inner] * 30, failure=[inner] * 30)
    )
    too_many = "etcdserver: too many operations in txn request"
    assert (
        world.txn(*[nested] * 30) == f"{too_many}: the limit is 16384, with nested ones"
    )


def test_a_nested_transaction_that_only_reads_does_not_hide_a_change():
    database = LocalDatabase()
    txn = Txn(KV(backend_of(database, Clock()))).txn
    nested = {"request_txn": {"success": [{"request_range": {"key": b"k"}}]}}
    request = TxnRequest(success=[{"request_put": {"key": b"k"}}, nested])
    applied = database.store.applied_index
    call_unary(txn, request, CALLER)
    assert database.store.applied_index == applied + 1
    assert database.store.get(b"k") is not None


@pytest.mark.slow
def test_the_real_limit_on_a_response():
    world, most = World(), txn_response.MAX_RESPONSE_BYTES >> 20
    world.txn(put(b"a", bytes(1 << 20)))
    assert len(world.txn(*[get(b"a")] * most)["responses"]) == most
    assert "would exceed" in world.txn(*[get(b"a")] * (most + 1))
