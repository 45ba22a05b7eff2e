"""Watches, many on one stream."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.task import Clock

from kvdb.api.etcd.calls import Caller
from kvdb.api.etcd.errors import EtcdError
from kvdb.api.etcd.messages import (
    Event,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from kvdb.api.etcd.services import watch as watches
from kvdb.api.etcd.services.watch import PROGRESS_POLL_SECONDS, Watches
from kvdb.common.key_range import ALL_KEYS
from kvdb.common.shared_pool import SharedPool
from kvdb.core.database import NoLeader, Selection, Stopping, TimedOut
from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store.commands import Compact, Delete, Put
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.core.telemetry.limits import Limit
from tests.api.etcd.calling import Stream, backend_of
from tests.support.local_database import LocalDatabase


class Client:
    """A client with one stream."""

    def __init__(self, **metadata: str) -> None:
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.stream = Stream()
        self.service = Watches(backend_of(self.database, self.clock))
        self.requests = self.service.watch(self.stream, Caller(metadata))

    def create(self, key: bytes = b"", range_end: bytes = b"", **more: Any) -> None:
        create = WatchCreateRequest(key=key, range_end=range_end, **more)
        self.requests.received(WatchRequest(create_request=create))

    def cancel(self, number: int) -> None:
        cancel = WatchCancelRequest(watch_id=number)
        self.requests.received(WatchRequest(cancel_request=cancel))

    def responses(self) -> list[Any]:
        """Those since the last call."""
        self.clock.pump([0] * 9)
        sent = [
            WatchResponse.FromString(one) if isinstance(one, bytes) else one
            for one in self.stream.sent
        ]
        self.stream.sent.clear()
        return sent

    def events(self) -> list[tuple[int, int, list[tuple[bytes, bytes]]]]:
        """Watch id, revision, and keys with values; deletions have None."""
        return [
            (
                one.watch_id,
                one.header.revision,
                [(event.kv.key, event.kv.value) for event in one.events],
            )
            for one in self.responses()
        ]


@pytest.fixture
def client() -> Client:
    return Client()


def test_watches_share_a_stream(client: Client) -> None:
    client.database.write(Put(b"a", b"0"))
    client.create(b"a")
    client.create(b"a", b"b", watch_id=7)
    client.create(b"\0", b"\0")
    first, second, third = client.responses()
    assert [first.created, first.watch_id, first.header.revision] == [True, 0, 2]
    assert [second.watch_id, third.watch_id] == [7, 1]
    client.database.write(Put(b"ab", b"1"))
    assert client.events() == [(7, 3, [(b"ab", b"1")]), (1, 3, [(b"ab", b"1")])]
    client.cancel(7)
    [cancelled] = client.responses()
    assert cancelled.canceled and cancelled.watch_id == 7
    client.database.write(Delete(b"a"))
    deleted = client.responses()
    assert [one.watch_id for one in deleted] == [0, 1]
    assert deleted[0].events[0].type == Event.DELETE
    assert deleted[0].events[0].kv.mod_revision == 4
    client.requests.stopped()
    client.database.write(Put(b"a", b""))
    assert not client.responses()
    assert not len(client.database.watches)


def test_a_revision_is_one_response(client: Client) -> None:
    client.create(b"\0", b"\0")
    client.responses()
    puts = tuple(PutKey(b"%d" % number, b"v") for number in range(3))
    client.database.write(Transaction(success=puts))
    [(_, revision, events)] = client.events()
    assert (revision, len(events)) == (2, 3)
    client.database.write(Transaction(success=(DeleteKeys(ALL_KEYS),)))
    [(_, revision, events)] = client.events()
    assert (revision, [key for key, _ in events]) == (3, [b"0", b"1", b"2"])


def test_filters_and_previous_values(client: Client) -> None:
    client.create(b"a", filters=["NOPUT"], prev_kv=True)
    client.create(b"a", filters=["NODELETE"])
    client.responses()
    client.database.write(Put(b"a", b"1"))
    assert client.events() == [(1, 2, [(b"a", b"1")])]
    client.database.write(Delete(b"a"))
    [deleted] = client.responses()
    assert deleted.events[0].prev_kv.value == b"1"


def test_a_start_in_the_past_or_in_the_future(client: Client) -> None:
    for value in (b"1", b"2", b"3"):
        client.database.write(Put(b"a", value))
    client.create(b"a", start_revision=3)
    client.create(b"a", start_revision=6)
    told = [one for one in client.events() if one[2]]
    assert told == [(0, 4, [(b"a", b"2"), (b"a", b"3")])]  # a history is sent at once
    client.database.write(Put(b"a", b"4"))
    client.database.write(Put(b"a", b"5"))
    told = sorted(one for one in client.events() if one[2])
    assert told == [
        (0, 5, [(b"a", b"4")]),
        (0, 6, [(b"a", b"5")]),
        (1, 6, [(b"a", b"5")]),
    ]


def test_a_long_history_takes_several_responses(client: Client) -> None:
    for number in range(90):
        client.database.write(Put(b"a", b"%c" % number + bytes(50_000)))
    client.create(b"a", start_revision=2)
    told = [events for _, _, events in client.events() if events]
    assert len(told) > 2
    assert b"".join(one[1][:1] for events in told for one in events) == bytes(range(90))


def test_changes_follow_the_history(client: Client) -> None:
    client.database.write(Put(b"a", b"1"))
    client.create(b"a", start_revision=2)
    client.clock.advance(0)
    client.database.write(Put(b"a", b"2"))
    told = [value for _, _, events in client.events() for _, value in events]
    assert told == [b"1", b"2"]


def test_the_end_of_a_stream_within_its_history(client: Client) -> None:
    class Stops:
        """Ends the stream in the turn in which its watch got events."""

        def changed(self, changes: object) -> None:
            client.requests.stopped()

        def progress(self, revision: int) -> None: ...

        def ended(self, error: object) -> None: ...

    client.database.write(Put(b"a", b"1"))
    client.create(b"a", start_revision=2)
    client.database.watch(Selection(ALL_KEYS), 1, Stops())
    assert [events for _, _, events in client.events()] == [[]]
    assert not client.clock.getDelayedCalls()


def test_a_compacted_start(client: Client) -> None:
    for value in (b"1", b"2", b"3"):
        client.database.write(Put(b"a", value))
    client.database.write(Compact(3))
    client.create(b"a", start_revision=2)
    created, cancelled = client.responses()
    assert created.created and not created.canceled
    assert cancelled.canceled and cancelled.compact_revision == 3
    client.create(b"a", start_revision=3)
    [told] = [one for one in client.events() if one[2]]
    assert told == (1, 4, [(b"a", b"2"), (b"a", b"3")])


def test_invalid_watches_are_refused(client: Client) -> None:
    client.create(b"b", b"a")
    client.create(b"a", watch_id=3)
    client.create(b"a", watch_id=3)
    empty, _, duplicate = client.responses()
    for refused in (empty, duplicate):
        assert refused.created and refused.canceled and refused.watch_id == -1
    assert "empty" in empty.cancel_reason
    assert "duplicate" in duplicate.cancel_reason


def test_long_revisions_are_sent_in_fragments(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "FRAGMENT_BYTES", 300)
    client.create(b"\0", b"\0", fragment=True)
    client.create(b"\0", b"\0")
    client.responses()
    puts = tuple(PutKey(b"%d" % number, b"v" * 100) for number in range(9))
    client.database.write(Transaction(success=puts))
    told = client.responses()
    parts = [one for one in told if one.watch_id == 0]
    assert [one.fragment for one in parts] == [True] * (len(parts) - 1) + [False]
    assert sum(len(one.events) for one in parts) == 9
    assert [len(one.events) for one in told if one.watch_id == 1] == [9]


def test_a_client_that_does_not_read_is_paused(client: Client) -> None:
    client.create(b"a")
    client.responses()
    client.stream.is_full = True
    client.requests.pause()
    client.database.write(Put(b"a", b"1"))
    assert not client.responses()
    client.requests.received(WatchRequest(progress_request=WatchProgressRequest()))
    client.clock.advance(1)
    assert not client.responses(), "not all watches are current"
    client.stream.is_full = False
    client.requests.resume()
    assert client.events() == [(0, 2, [(b"a", b"1")])]
    client.clock.advance(1)
    [progress] = client.responses()
    assert (progress.watch_id, progress.header.revision) == (-1, 2)


def test_requested_progress_waits_for_all_watches(client: Client) -> None:
    """Fault in etcd (#15220): a progress notification overtakes events."""
    client.database.write(Put(b"a", b"1"))
    client.create(b"a", start_revision=2)
    client.create(b"b")
    request = WatchRequest(progress_request=WatchProgressRequest())
    client.requests.received(request)
    told = [one for one in client.responses() if not one.created]
    assert [(one.watch_id, len(one.events)) for one in told] == [(0, 1)]
    client.clock.advance(PROGRESS_POLL_SECONDS)
    [progress] = client.responses()
    assert (progress.watch_id, progress.header.revision) == (-1, 2)


def test_requested_progress_waits_for_a_watch_that_is_created(client: Client) -> None:
    client.database.write(Put(b"a", b"1"))
    client.database.hold = True
    client.create(b"a", start_revision=2)
    request = WatchRequest(progress_request=WatchProgressRequest())
    client.requests.received(request)
    [creating] = client.database.held
    assert not client.responses()
    creating.callback(None)
    told = [one for one in client.responses() if not one.created]
    assert [(one.watch_id, len(one.events)) for one in told] == [(0, 1)]
    client.clock.advance(PROGRESS_POLL_SECONDS)
    [progress] = client.responses()
    assert progress.watch_id == -1


def test_progress_of_single_watches(client: Client) -> None:
    client.create(b"a", progress_notify=True)
    client.create(b"a")
    client.responses()
    client.clock.advance(11)
    client.database.watches.ticked(True, 3.0)
    assert client.events() == [(0, 1, [])]


@pytest.mark.parametrize("error", [NoLeader("none"), TimedOut("late")])
def test_a_barrier_that_times_out_is_repeated(client: Client, error: Exception) -> None:
    client.database.failure = error
    client.create(b"a", watch_id=5)
    client.database.failure = None
    client.create(b"b", watch_id=6)
    client.cancel(5)
    assert not client.responses()
    client.clock.advance(watches.RETRY_SECONDS)
    told = [(one.watch_id, one.created, one.canceled) for one in client.responses()]
    assert told == [(5, True, False), (6, True, False), (5, False, True)]
    assert client.stream.error is None


def test_queued_requests_are_bounded(client: Client, monkeypatch) -> None:
    monkeypatch.setattr(watches, "MAX_QUEUED_REQUESTS", 2)
    client.database.hold = True
    client.create(b"a")
    client.cancel(0)
    with pytest.raises(EtcdError, match="too many requests"):
        client.cancel(0)


def test_a_member_that_cannot_serve_watches_ends_the_stream(client: Client) -> None:
    client.database.failure = Stopping()
    client.create(b"a")
    assert client.stream.error.text == "etcdserver: server stopped"


def test_the_watch_beyond_the_limit_is_refused_alone(client) -> None:
    client.database.watches.pool = SharedPool(1)
    client.create(b"a")
    client.create(b"b")
    _, refused = client.responses()
    assert refused.created and refused.canceled and refused.watch_id == -1
    assert "1 watches on this member" in refused.cancel_reason
    assert client.service.limit_hits.counts == {Limit.WATCHES: 1}
    client.database.write(Put(b"a", b"1"))
    assert client.events() == [(0, 2, [(b"a", b"1")])]
    assert client.stream.error is None


def test_nothing_is_sent_or_lost_while_others_fill_the_connection(client) -> None:
    client.create(b"a")
    client.responses()
    client.stream.is_full = True  # without a call of `pause`
    client.database.write(Put(b"a", b"1"))
    client.database.write(Put(b"a", b"2"))
    assert not client.responses()
    client.requests.resume()  # and it is full again before the history is read
    assert not client.responses()
    client.stream.is_full = False
    client.requests.resume()
    assert client.events() == [(0, 3, [(b"a", b"1"), (b"a", b"2")])]


def test_no_previous_value_at_the_compacted_revision(client: Client) -> None:
    for value in (b"1", b"2", b"3"):
        client.database.write(Put(b"a", value))
    client.database.write(Compact(3))
    client.create(b"a", start_revision=3, prev_kv=True)
    at, after = (event for one in client.responses() for event in one.events)
    assert not at.HasField("prev_kv")
    assert after.prev_kv.value == b"2"


def test_a_cancellation_follows_its_creation(client: Client) -> None:
    client.database.hold = True
    client.create(b"a", watch_id=5)
    client.cancel(5)
    for held in list(client.database.held):
        held.callback(None)
    created, cancelled = client.responses()
    assert created.created and cancelled.canceled
    assert not len(client.database.watches)


def test_requested_progress_waits_for_changes_of_a_snapshot(client: Client) -> None:
    client.create(b"a")
    client.responses()
    # Like a snapshot, this changes the store without notifying the watches.
    apply_now(client.database.store, Put(b"a", b"1"), 1, 0)
    client.requests.received(WatchRequest(progress_request=WatchProgressRequest()))
    assert not client.responses()
    client.database.watches.ticked(True, 3.0)
    client.clock.advance(PROGRESS_POLL_SECONDS)
    assert client.events() == [(0, 2, [(b"a", b"1")]), (-1, 2, [])]


@pytest.mark.slow
def test_the_real_limit_on_queued_requests():
    client = Client()
    client.database.hold = True
    client.create(b"a")
    for _ in range(watches.MAX_QUEUED_REQUESTS - 1):
        client.cancel(0)
    with pytest.raises(EtcdError, match="too many requests"):
        client.cancel(0)
