"""Watches of large revisions, as the clients of each API receive them."""

from __future__ import annotations

import json
from base64 import b64encode
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock

from kvdb.api.etcd.messages import WatchCreateRequest, WatchRequest, WatchResponse
from kvdb.api.etcd.services import watch as service
from kvdb.api.etcd.transports.gateway import Gateway
from kvdb.api.etcd.transports.json_codec import message_of
from kvdb.api.etcd.transports.rpc import GrpcService
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.streaming import PIECE_BYTES
from kvdb.api.http2.stream import INTERNAL_ERROR
from kvdb.api.rest.handlers import watch as handler
from kvdb.common.key_range import with_prefix
from kvdb.common.lanes import Turns
from kvdb.common.tasks import ready, start
from kvdb.core.database import CompactedRevision, Selection, Stopping
from kvdb.core.node.large_revisions import IDLE_VIEW_SECONDS
from kvdb.core.store.commands import Compact, Put
from kvdb.core.store.engine.base import EngineUnreadable
from kvdb.core.store.releases import NEWEST
from kvdb.core.store.revision_view import RevisionView
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from tests.api.etcd.calling import backend_of
from tests.api.etcd.streams import call
from tests.support.local_database import LocalDatabase

MANY_KEYS, LONG_VALUES = (2100, 10), (6, 150_000)
"""The count of keys and the bytes of a value in the two kinds of large revisions."""


class World:
    """A member whose keys below `/k/` will be deleted at one revision."""

    def __init__(self, count: int, size: int) -> None:
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.watches = self.database.watches
        self.services = service.Watches(
            backend_of(self.database, self.clock)
        ).services()
        self.database.write(NEWEST)
        self.keys = [b"/k/%05d" % number for number in range(count)]
        self.value = b"v" * size
        puts = tuple(PutKey(key, self.value) for key in self.keys)
        self.database.write(Transaction(success=puts))
        self.revision = self.database.store.revision + 1

    def delete(self) -> None:
        self.database.write(Transaction(success=(DeleteKeys(with_prefix(b"/k/")),)))
        assert self.database.store.revision == self.revision

    def compact(self) -> None:
        """Remove all history from the engine."""
        store = self.database.store
        self.database.write(Put(b"/unwatched", b""))
        self.database.write(Compact(store.revision))
        while store.compact_slice(10_000):
            pass

    def run(self) -> None:
        self.clock.advance(0)


class GrpcClient:
    """A watch stream over gRPC, whose client reads as much as the test allows."""

    def __init__(self, world: World) -> None:
        self.world = world
        grpc = GrpcService(world.services, world.clock, Turns(world.clock))
        self.call = call(grpc.begin, "etcdserverpb.Watch/Watch")
        self.stream = self.call.stream

    def create(self, key: bytes = b"/k/", end: bytes = b"/k0", **more: Any) -> None:
        create = WatchCreateRequest(key=key, range_end=end, **more)
        self.call.say(WatchRequest(create_request=create))

    def watch(self, since: int = -1) -> None:
        self.create(prev_kv=True, start_revision=since + 1)

    def allow(self, writes: int | None) -> None:
        self.stream.allow(writes)
        self.call.handler.writable()
        self.world.run()

    @property
    def written(self) -> list[bytes]:
        return [one for one in self.stream.frames if isinstance(one, bytes)]

    @property
    def is_aborted(self) -> bool:
        return INTERNAL_ERROR in self.stream.frames

    def responses(self) -> list[Any]:
        found = [WatchResponse.FromString(one) for one in self.stream.messages()]
        return [one for one in found if not one.created]

    def deletions(self) -> list[tuple[bytes, bytes]]:
        [response] = [one for one in self.responses() if one.events]
        assert response.header.revision == self.world.revision
        return [(event.kv.key, event.prev_kv.value) for event in response.events]


class HttpClient:
    """The `Sink` of a streaming response, which accepts `room` more writes."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.written: list[bytes] = []
        self.room: int | None = None
        self.is_aborted = False
        self.source: Any = None

    def write(self, data: bytes) -> None:
        assert self.room != 0, "written to a full connection"
        self.written.append(data)
        if self.room is not None:
            self.room -= 1
            if not self.room:
                self.source.pause()

    def finish(self) -> None: ...

    def abort(self) -> None:
        self.is_aborted = True

    def allow(self, writes: int | None) -> None:
        self.room = writes
        self.source.resume()
        self.world.run()


class JsonClient(HttpClient):
    """A watch over etcd's JSON API."""

    def watch(self, since: int = -1) -> None:
        low, high = b64encode(b"/k/").decode(), b64encode(b"/k0").decode()
        create = {
            "key": low,
            "range_end": high,
            "prev_kv": True,
            "start_revision": since + 1,
        }
        body = json.dumps({"create_request": create}).encode()
        request = ApiRequest(b"POST", b"/v3/watch", {}, {}, lambda: ready(body), "")
        clock = self.world.clock
        found: list[Any] = []
        gateway = Gateway(self.world.services, clock, Turns(clock))
        start(gateway.post(request)).addCallback(found.append)
        self.source = found[0].begin(self)

    def begin_chunk(self, length: int) -> None:
        pass

    def deletions(self) -> list[tuple[bytes, bytes]]:
        line = b"".join(self.written).split(b"\n")[1]
        response: Any = message_of(WatchResponse, json.loads(line)["result"])
        assert response.header.revision == self.world.revision
        return [(event.kv.key, event.prev_kv.value) for event in response.events]


class EventClient(HttpClient):
    """A watch of the HTTP API."""

    def watch(self, since: int | None = None) -> None:
        world = self.world
        context: Any = SimpleNamespace(last_events={})
        reader = handler.Reader(context, handler.Values.BOTH)
        reader.watch = world.database.watch(
            Selection(with_prefix(b"/k/"), True), since, reader
        )
        self.source = reader.begin(self)  # type: ignore[arg-type]

    def deletions(self) -> list[tuple[bytes, bytes]]:
        events = b"".join(self.written).split(b"\n\n")
        events = [one for one in events if one.startswith(b"event: delete")]
        with_id = [one for one in events if b"\nid: " in one]
        assert with_id == events[-1:], "only the last event has an id"
        data = [json.loads(one.partition(b"data: ")[2]) for one in events]
        return [(one["key"].encode(), one["previous_value"].encode()) for one in data]


every_api = pytest.mark.parametrize("kind", [GrpcClient, JsonClient, EventClient])
every_shape = pytest.mark.parametrize("shape", [MANY_KEYS, LONG_VALUES])


def stalled(world: World, kind: Any) -> Any:
    """A client that has stopped reading in the middle of the deletion."""
    client = kind(world)
    client.watch()
    client.allow(2)
    world.delete()
    world.run()
    assert len(client.written) == 3 and world.watches.paused == 1
    return client


@every_api
@every_shape
def test_a_large_revision_is_sent_as_the_client_reads_and_outlasts_a_compaction(
    kind: Any, shape: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """
    A large revision is sent as the client reads it, and a compaction does not interrupt
    it while the client reads.
    """
    world = World(*shape)
    monkeypatch.setattr(world.watches.large_revisions, "max_cached_bytes", 1)
    client = stalled(world, kind)
    world.compact()
    client.allow(None)
    assert client.deletions() == [(key, world.value) for key in world.keys]
    assert max(map(len, client.written)) <= PIECE_BYTES + len(b"]}}\n")
    assert world.watches.told_events == len(world.keys)
    large = world.watches.large_revisions
    assert (large.open_views, large.cached_bytes) == (0, 0)


@every_api
@every_shape
def test_a_large_revision_is_read_from_the_history(
    kind: Any, shape: tuple[int, int]
) -> None:
    world = World(*shape)
    world.delete()
    client = kind(world)
    client.watch(world.revision - 1)
    world.run()
    assert client.deletions() == [(key, world.value) for key in world.keys]


@pytest.mark.parametrize("is_compacted", [False, True])
@every_api
def test_a_client_that_reads_nothing_keeps_no_view(
    kind: Any, is_compacted: bool
) -> None:
    world = World(*LONG_VALUES)
    client = stalled(world, kind)
    world.clock.advance(IDLE_VIEW_SECONDS)
    world.watches.ticked(True, 1)
    assert world.watches.large_revisions.open_views == 0
    if is_compacted:
        world.compact()
    client.allow(None)
    assert client.is_aborted == is_compacted
    if not is_compacted:
        assert client.deletions() == [(key, world.value) for key in world.keys]


@every_api
def test_nothing_follows_half_a_message(kind: Any) -> None:
    world = World(*LONG_VALUES)
    client = stalled(world, kind)
    world.watches.end_all(Stopping())
    assert client.is_aborted and len(client.written) == 3
    assert world.watches.large_revisions.open_views == 0


def test_watches_share_the_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    encode, encoded = service.encode_events, []

    def counting(changes: Any, kept: Any) -> list[bytes]:
        encoded.extend(changes)
        return encode(changes, kept)

    monkeypatch.setattr(service, "encode_events", counting)
    world = World(*MANY_KEYS)
    clients = [GrpcClient(world) for _ in range(3)]
    for client in clients:
        client.watch()
    clients[0].allow(2)
    world.delete()
    world.run()
    assert len(clients[1].deletions()) == len(world.keys)
    clients[0].allow(None)
    assert clients[0].deletions() == clients[1].deletions()
    assert len(encoded) == len(world.keys)


def test_other_watches_do_not_wait_for_a_slow_client() -> None:
    world = World(*MANY_KEYS)
    other = GrpcClient(world)
    other.create(b"/other", b"")
    other.create(world.keys[700], b"")
    slow = GrpcClient(world)
    slow.watch()
    slow.allow(2)
    world.delete()
    world.database.write(Put(b"/other", b""))
    world.run()
    found = {one.watch_id: [e.kv.key for e in one.events] for one in other.responses()}
    assert found == {0: [b"/other"], 1: [world.keys[700]]}


def test_a_failed_read_after_a_large_revision_loses_no_change(monkeypatch) -> None:
    world = World(*MANY_KEYS)
    client = GrpcClient(world)
    client.create(b"/other", b"")
    world.delete()
    world.database.write(Put(b"/other", b""))
    store = type(world.database.store)

    def fail_once(*_: Any) -> None:
        monkeypatch.undo()
        raise EngineUnreadable("too many open files")

    monkeypatch.setattr(store, "record_of_put", fail_once)
    world.run()
    assert store.record_of_put is not fail_once
    assert [e.kv.key for one in client.responses() for e in one.events] == [b"/other"]


def test_a_long_value_is_read_only_once(monkeypatch) -> None:
    world = World(*MANY_KEYS)
    client = GrpcClient(world)
    client.create(b"/other", b"")

    def fail(*_: Any) -> None:
        raise EngineUnreadable("too many open files")

    monkeypatch.setattr(RevisionView, "part", fail)
    world.database.write(Put(b"/other", bytes(70_000)))
    world.run()
    assert [e.kv.key for one in client.responses() for e in one.events] == [b"/other"]
    assert world.watches.large_revisions.open_views == 0


def test_puts_of_a_large_revision_have_the_values_of_that_revision() -> None:
    world = World(*MANY_KEYS)
    world.database.write(Put(world.keys[-1], b"later"))
    client = GrpcClient(world)
    client.create(start_revision=world.revision - 1)
    world.run()
    large, later = client.responses()
    assert [event.kv.value for event in large.events] == [world.value] * len(world.keys)
    assert later.events[0].kv.value == b"later"


@pytest.mark.parametrize("count", [2, 300])
def test_a_past_revision_is_read_from_a_slow_disk_in_short_turns(monkeypatch, count):
    world = World(count, 10)
    world.database.write(Put(world.keys[-1], b"later"))
    clock, engine = world.clock, type(world.database.store.engine)
    world.database.store._keys.recent.clear()
    client = GrpcClient(world)
    get, turns = engine.get, []

    def get_slowly(self: Any, key: bytes) -> Any:
        clock.rightNow += 0.03
        return get(self, key)

    def timed(work: Any) -> Any:
        def run(self: Any) -> None:
            began = clock.seconds()
            work(self)
            turns.append(clock.seconds() - began)

        return run

    monkeypatch.setattr(engine, "get", get_slowly)
    watches = type(world.watches)
    monkeypatch.setattr(watches, "next_turn", timed(watches.next_turn))
    client.create(start_revision=world.revision - 1)
    world.run()
    found = [e.kv.value for one in client.responses() for e in one.events]
    assert found == [world.value] * count + [b"later"]
    assert 0 < max(turns) < 0.3


def test_nothing_else_is_sent_between_fragments(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(service, "FRAGMENT_BYTES", 40_000)
    world = World(*MANY_KEYS)
    client = GrpcClient(world)
    for _ in range(2):
        client.create(fragment=True, prev_kv=True)
    client.create(b"/other", b"", progress_notify=True)
    client.create(filters=[WatchCreateRequest.NODELETE])
    client.allow(3)
    world.delete()
    world.run()
    world.database.write(Put(b"/other", b""))
    client.call.say(WatchRequest(cancel_request={"watch_id": 0}))
    for _ in range(30):
        world.clock.advance(10)
        world.watches.ticked(True, 1)
        client.allow(1)
    client.allow(None)
    responses = client.responses()
    for one, following in pairwise(responses):
        if one.fragment:
            assert following.watch_id == one.watch_id and following.events
    for number, keys in enumerate([world.keys, world.keys, [b"/other"], []]):
        own = [one for one in responses if one.watch_id == number and one.events]
        assert [event.kv.key for one in own for event in one.events] == keys
        assert [one.fragment for one in own] == [one is not own[-1] for one in own]
        assert len(own) > 1 or number > 1
    assert [one.watch_id for one in responses if one.canceled] == [0]


class WholeListener:
    """A listener that joins the slices of a revision."""

    def changed_in_slices(self, changes):
        whole, number = list(changes.read(0)), 0
        while not changes.is_last(number):
            yield
            number += 1
            whole += changes.read(number)
        self.changed(whole)

    def __init__(self, world: World) -> None:
        self.calls: list[list[bytes]] = []
        self.errors: list[Exception] = []
        world.watches.watch(Selection(with_prefix(b"/k/"), True), None, self)

    def changed(self, changes) -> None:
        self.calls.append([change.key for change in changes])

    def ended(self, error) -> None:
        self.errors.append(error)


@pytest.mark.parametrize("is_swept", [False, True])
@pytest.mark.parametrize("kind", [MANY_KEYS, LONG_VALUES])
def test_a_live_watch_reads_unswept_history_after_a_large_revision(kind, is_swept):
    world = World(*kind)
    listener = WholeListener(world)
    world.delete()
    world.database.write(Put(b"/k/next", b""))
    if is_swept:
        world.compact()
    else:
        world.database.write(Put(b"/unwatched", b""))
        world.database.write(Compact(world.database.store.revision))
    world.run()
    if is_swept:
        assert [type(error) for error in listener.errors] == [CompactedRevision]
    else:
        assert (listener.calls, listener.errors) == ([world.keys, [b"/k/next"]], [])


@every_api
@pytest.mark.parametrize("shape", [MANY_KEYS, LONG_VALUES, (1, 10)])
def test_a_watch_that_has_missed_nothing_outlasts_a_compaction(kind, shape):
    """
    A compaction does not end a watch that has missed no change of its keys, however
    long its client did not read.
    """
    world = World(*shape)
    client = kind(world)
    client.watch()
    client.allow(1)
    world.delete()
    world.run()
    world.compact()
    world.compact()
    client.allow(None)
    assert client.deletions() == [(key, world.value) for key in world.keys]
    world.database.write(Put(b"/k/next", b""))
    assert (len(world.watches), world.watches.told_events) == (1, len(world.keys) + 1)


def test_quiet_watches_of_a_full_stream_outlast_a_compaction():
    world = World(1, 10)
    client = GrpcClient(world)
    client.watch()
    client.create(b"/quiet", b"")
    client.create(b"/unwatched", b"", filters=[WatchCreateRequest.NOPUT])
    client.allow(1)
    world.delete()
    world.compact()
    world.compact()
    client.allow(None)
    world.database.write(Put(b"/quiet", b""))
    found = [(one.watch_id, one.canceled) for one in client.responses()]
    assert found == [(0, False), (1, False)]


@every_api
@every_shape
@pytest.mark.parametrize("slices", [0, 2, 99])
def test_the_compacted_revision_has_no_previous_values(kind, shape, slices):
    world = World(*shape)
    world.delete()
    world.database.write(Compact(world.revision))
    for _ in range(slices):
        world.database.store.compact_slice(1)
    client = kind(world)
    client.watch(world.revision - 1)
    world.run()
    if kind is EventClient:
        _ready, end = client.written
        assert end.startswith(b"event: end") and b'"status": 410' in end
    else:
        assert client.deletions() == [(key, b"") for key in world.keys]


@pytest.mark.slow
def test_the_real_size_of_fragments():
    world = World(5000, 1000)
    client = GrpcClient(world)
    client.create(fragment=True, prev_kv=True)
    world.delete()
    world.run()
    parts = [one for one in client.responses() if one.events]
    assert [event.kv.key for one in parts for event in one.events] == world.keys
    assert (
        len(parts) > 2
        and max(one.ByteSize() for one in parts) <= service.FRAGMENT_BYTES
    )
