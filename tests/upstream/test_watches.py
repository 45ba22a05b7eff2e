"""Watches and their progress notifications."""

import pytest

from kvdb.core.node.watches import PROGRESS_SECONDS
from tests.upstream.members import (
    after_power_loss,
    catch_up_by_snapshot,
    single,
    three,
)


@pytest.mark.parametrize("then", ["nothing", "replay", "flush"])
@pytest.mark.parametrize("is_created_again", [False, True])
def test_a_deletion_at_the_compacted_revision_is_delivered(then, is_created_again):
    """
    Fault in etcd (#18089, #19179): compaction at the revision of a deletion drops that
    event.
    """
    client = single()
    client.put(b"a")
    deleted = client.call("DeleteRange", key=b"a").header.revision
    expected = [("DELETE", b"a", deleted)]
    if is_created_again:
        expected.append(("PUT", b"a", client.put(b"a")))
    client.call("Compact", revision=deleted)
    client.cluster.until(lambda: client.node.store.is_swept)
    if then != "nothing":
        client = after_power_loss(client, flushed=then == "flush")
    for prev_kv in (False, True):
        watch = client.watch(key=b"a", start_revision=deleted, prev_kv=prev_kv)
        assert watch.events() == expected


@pytest.mark.parametrize("beyond", [0, 1])
def test_a_slow_watch_gets_every_event_or_is_told_of_the_compaction(beyond):
    """Fault in etcd (#17529): a slow watch silently loses events to a compaction."""
    client = single()
    client.put(b"a")
    watch = client.watch(key=b"a")
    watch.responses.is_full = True
    watch.requests.pause()
    deleted = client.call("DeleteRange", key=b"a").header.revision
    created = client.put(b"a")
    client.call("Compact", revision=deleted + beyond)
    client.cluster.until(lambda: client.node.store.is_swept)
    watch.responses.is_full = False
    watch.requests.resume()
    if beyond:
        [ended] = watch.receive()
        assert (ended.canceled, ended.compact_revision) == (True, created)
    else:
        assert watch.events() == [("DELETE", b"a", deleted), ("PUT", b"a", created)]


def test_a_watch_of_a_future_revision_gets_nothing_older():
    """
    Fault in etcd (#20221): a watch of a future revision gets older events or
    notifications.
    """
    client = single()
    start = client.put(b"a") + 3
    watch = client.watch(key=b"a", start_revision=start, progress_notify=True)
    client.put(b"a")
    watch.send(progress_request={})
    client.cluster.run(PROGRESS_SECONDS)
    assert watch.receive() == []
    client.put(b"a")
    client.put(b"a")
    assert watch.events() == [("PUT", b"a", start)]


def test_a_snapshot_neither_repeats_events_nor_moves_a_future_start():
    """
    Fault in etcd (#20221): a watch of a future revision gets older events or
    notifications.
    """
    cluster, leader, follower = three()
    first = leader.put(b"a")
    live = follower.watch(key=b"a", start_revision=first)
    within = follower.watch(key=b"a", start_revision=first + 2)
    beyond = follower.watch(key=b"a", start_revision=first + 1000)
    cluster.isolate(follower.node.raft.node_id)
    revisions = [first, leader.put(b"a"), leader.put(b"a")]
    catch_up_by_snapshot(leader, follower)
    revisions.append(leader.put(b"a"))
    events = [("PUT", b"a", revision) for revision in revisions]
    assert live.events() == events
    assert within.events() == events[2:]
    assert beyond.events() == []


def test_a_watch_that_resumes_on_a_lagging_member_does_not_go_back():
    """
    Fault in etcd (#15271): after a partition and a snapshot, a watch goes back in time.
    """
    cluster, leader, follower = three()
    cluster.isolate(follower.node.raft.node_id)
    leader.put(b"a")
    seen = leader.put(b"a")
    watch = follower.stream("Watch")
    watch.send(create_request={"key": b"a", "start_revision": seen + 1})
    watch.send(progress_request={})
    catch_up_by_snapshot(leader, follower)
    cluster.until(lambda: watch.responses.sent)
    created, progress = watch.receive()
    assert min(created.header.revision, progress.header.revision) >= seen
    assert not created.events and not progress.events
    newest = leader.put(b"a")
    assert watch.events() == [("PUT", b"a", newest)]


def test_a_watch_without_any_event_gets_the_progress_that_it_requests():
    """
    Fault in etcd (#17566): a watch that never had an event gets no progress
    notification.
    """
    client = single()
    start = client.put(b"other")
    watch = client.watch(key=b"a", start_revision=start)
    newest = client.put(b"other")
    watch.send(progress_request={})
    assert [(one.watch_id, one.header.revision) for one in watch.receive()] == [
        (-1, newest)
    ]


def test_a_negative_start_is_refused_and_leaves_watch_0_open():
    """
    Fault in etcd (#20709, #14563): a watch from revision -1 is accepted, or a refusal
    closes the watch with id 0.
    """
    client = single()
    watch = client.watch(key=b"a")
    watch.send(create_request={"key": b"a", "start_revision": -1})
    [refused] = watch.receive()
    assert (refused.canceled, refused.watch_id) == (True, -1)
    revision = client.put(b"a")
    assert watch.events() == [("PUT", b"a", revision)]


def test_a_watch_that_is_cancelled_and_closed_is_released_once():
    """Fault in etcd (#20066, #18784): closing a watch counts it twice, or leaks it."""
    client = single()
    other, watch = client.watch(key=b"a"), client.watch(key=b"a")
    for _ in range(2):
        watch.send(cancel_request={"watch_id": 0})
    watch.requests.stopped()
    assert len(client.node.watches) == 1
    other.requests.stopped()
    assert len(client.node.watches) == 0
