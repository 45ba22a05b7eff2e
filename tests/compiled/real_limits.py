"""
The limits that other tests lower with a patch, at their real values: compiled code
ignores such a patch.  Only `make compiled-check` runs this file.
"""

from itertools import count

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.common.key_range import ALL_KEYS, KeyRange
from kvdb.common.lanes import Turns
from kvdb.database import NoSpaceForHistory
from kvdb.etcd.errors import Code, EtcdError
from kvdb.etcd.messages import TxnRequest
from kvdb.etcd.services.watch import FRAGMENT_BYTES, MAX_QUEUED_REQUESTS
from kvdb.etcd.transactions.txn_plan import MAX_READS_IN_LARGE, SMALL_OPERATIONS
from kvdb.etcd.transactions.txn_response import MAX_RESPONSE_BYTES
from kvdb.http2 import connection, engine
from kvdb.node import reads, watches
from kvdb.node.writes import proposals
from kvdb.node.writes.forwarded_proposals import MAX_FORWARDED_BYTES, ForwardedProposals
from kvdb.node.writes.write_queues import MAX_BATCH_BYTES
from kvdb.offline.files import real_filesystem
from kvdb.queries.deletion import delete_range
from kvdb.raft.messages import Entry, EntryType
from kvdb.rest.context import RestSettings
from kvdb.store import rolling_hash
from kvdb.store.applying.dry_run import MAX_SKIPPED_RECORDS
from kvdb.store.codecs.command_codec import encode_command, join_commands
from kvdb.store.commands import GrantLease, OutcomeStatus, Put, Reason
from kvdb.store.engine.rocks import RocksEngines
from kvdb.store.errors import Unavailable
from kvdb.store.leases import MAX_LEASES, RESERVED_LEASES
from kvdb.store.store_reads import MAX_OPEN_RANGES
from kvdb.store.transaction import (
    MAX_CHANGED_KEYS,
    MAX_DELETED_BYTES,
    MAX_DELETED_KEYS,
    DeleteKeys,
    PutKey,
    Transaction,
)
from kvdb.wal.records import MAX_ENTRY_BYTES, encode_entry
from tests.etcd import test_request_size
from tests.etcd.services import test_watch
from tests.etcd.transactions import test_txn
from tests.http2 import test_limits
from tests.http2.frames import numbers
from tests.http2.memory import Server, StreamingEcho
from tests.node import test_large_revisions, test_watches
from tests.node.cluster import Cluster
from tests.node.full_disk import fill_disk
from tests.store.access import test_permit
from tests.support import local_database
from tests.support.entries import do

MIB = 1 << 20
DELETE_ALL = Transaction(success=[DeleteKeys(ALL_KEYS)])


def test_an_entry_of_the_log():
    encode_entry(Entry(1, 1, data=bytes(MAX_ENTRY_BYTES)))
    with pytest.raises(ValueError, match=f"the limit is {MAX_ENTRY_BYTES}"):
        encode_entry(Entry(1, 1, data=bytes(MAX_ENTRY_BYTES + 1)))


def test_waiting_reads():
    waiting = reads.Reads(session=5, timeout=10.0)
    for _ in range(reads.MAX_WAITING):
        waiting.submit(0.0, Deferred())
    with pytest.raises(Unavailable):
        waiting.submit(0.0, Deferred())


def submit(queue, data):
    queue.submit(0.0, queue.next_sequence(), data, Deferred(), EntryType.NORMAL)


def test_waiting_writes():
    queue = proposals.Proposals(session=5, timeout=10.0, clock=Clock())
    for _ in range(proposals.MAX_WAITING):
        submit(queue, b"a")
    with pytest.raises(Unavailable):
        submit(queue, b"a")


def test_the_bytes_of_a_batch_and_of_forwarded_writes():
    queue, sizes = proposals.Proposals(session=5, timeout=10.0, clock=Clock()), []
    for _ in range(32):
        submit(queue, bytes(MIB // 4))
    for _ in range(32):
        queue.offer(
            lambda batch: sizes.append(sum(len(x.data) for x in batch)),
            3,
            elsewhere=True,
        )
    assert max(sizes) < MAX_BATCH_BYTES + 1000
    assert queue.passed_bytes == proposals.MAX_PASSED_BYTES


def test_the_writes_that_a_leader_holds_for_a_follower():
    entry = Entry(
        3, 9, data=join_commands([encode_command(1, 1, 5, Put(b"k", bytes(MIB)))])
    )
    held = ForwardedProposals(10.0)
    held.keep(3)
    held.hold(0.0, 2, [entry] * 20)
    assert len(held) == MAX_FORWARDED_BYTES // entry.size


def test_leases():
    store, ids = test_permit.new_store(), count(1000)

    def grant_up_to(total):
        while room := total - len(store.leases.by_id):
            grants = do(
                store, *(GrantLease(next(ids), 60) for _ in range(min(room, 500)))
            )
            assert {one.status for one in grants} == {OutcomeStatus.DONE}

    grant_up_to(MAX_LEASES)
    [put] = do(store, Put(b"k", b"", lease=next(ids), ttl=60))
    grant_up_to(MAX_LEASES + RESERVED_LEASES)
    [grant] = do(store, GrantLease(next(ids), 60))
    assert put.reason is grant.reason is Reason.TOO_MANY_LEASES


def test_open_ranges():
    store = test_permit.new_store()
    views = [store.open_range() for _ in range(MAX_OPEN_RANGES)]
    with pytest.raises(Unavailable):
        store.open_range()
    views.pop().close()
    store.open_range()


def fill(store, total, value=b"", **options):
    keys = [b"/b/%06d" % number for number in range(total)]
    for at in range(0, total, 500):
        do(store, *(Put(key, value, **options) for key in keys[at : at + 500]))
    return keys


@pytest.mark.parametrize(
    ("most", "value"), [(MAX_DELETED_KEYS, b""), (MAX_DELETED_BYTES // MIB, bytes(MIB))]
)
def test_the_deletions_of_one_revision(most, value):
    store = test_permit.new_store()
    keys = fill(store, most + 1, value)
    too_many, allowed = (
        do(store, Transaction(success=[DeleteKeys(KeyRange(first, None))]))[0]
        for first in keys[:2]
    )
    assert too_many.reason is Reason.TOO_MANY_KEYS
    assert allowed.results == (1, most)


def test_the_deleted_keys_that_a_permit_skips(tmp_path):
    store = test_permit.new_store(RocksEngines(real_filesystem(), str(tmp_path)))
    fill(store, MAX_SKIPPED_RECORDS + 100, lease=test_permit.LEASE)
    do(store, Transaction(success=[DeleteKeys(KeyRange(b"/b", None))]))
    narrow = test_permit.permit_of(store, test_permit.LEASE, [test_permit.GRANT.keys])
    assert store.honors(narrow) and not store.honors_quickly(narrow)
    store.close()


def test_the_windows_of_the_rolling_hash():
    store = test_permit.new_store()
    fill(store, (rolling_hash.MAX_WINDOWS + 3) * rolling_hash.WINDOW_ENTRIES)
    assert len(store.rolling_hash.hashes) == rolling_hash.MAX_WINDOWS


def test_a_deletion_on_a_full_disk():
    cluster, results = Cluster(1), []
    node = cluster.leader()
    keys = [b"%04d" % number for number in range(MAX_CHANGED_KEYS + 1)]
    node.write(Transaction(success=[PutKey(key, b"value") for key in keys]))
    cluster.run(1)
    fill_disk(cluster, node)
    node.write(DELETE_ALL).addBoth(results.append)
    delete_range(node, ALL_KEYS, Turns(cluster.clock)).addBoth(results.append)
    cluster.run(5)
    refused, in_parts = results
    assert refused.check(NoSpaceForHistory)
    assert in_parts.deleted == len(keys) and in_parts.parts > 1


def test_the_events_of_one_turn():
    world = test_watches.World()
    listeners = [world.listen() for _ in range(100)]
    world.put(*[b"/a"] * 100)
    assert sum(len(one.changes) for one in listeners) == watches.MAX_TOLD_PER_TURN
    world.turns()
    assert all(one.revisions == list(range(2, 102)) for one in listeners)


def test_the_fragments_of_a_large_revision():
    world = test_large_revisions.World(5000, 1000)
    client = test_large_revisions.GrpcClient(world)
    client.create(fragment=True, prev_kv=True)
    world.delete()
    world.run()
    parts = [one for one in client.responses() if one.events]
    assert [event.kv.key for one in parts for event in one.events] == world.keys
    assert len(parts) > 2 and max(one.ByteSize() for one in parts) <= FRAGMENT_BYTES


def test_the_queued_requests_of_a_watch_stream():
    client = test_watch.Client()
    client.database.hold = True
    client.create(b"a")
    for _ in range(MAX_QUEUED_REQUESTS - 1):
        client.cancel(0)
    with pytest.raises(EtcdError, match="too many requests"):
        client.cancel(0)


def test_the_reads_of_a_large_transaction():
    server = local_database.Server(RestSettings(max_txn_ops=2 * SMALL_OPERATIONS))
    site, method = server.site(), "etcdserverpb.KV/Txn"
    puts = [{"request_put": {"key": b"%d" % n}} for n in range(SMALL_OPERATIONS)]
    for more, status in (0, Code.OK), (1, Code.INVALID_ARGUMENT):
        ranges = [{"request_range": {"key": b"k"}}] * (MAX_READS_IN_LARGE + more)
        request = TxnRequest(success=puts + ranges)
        assert test_request_size.status_of(server, site, method, request) == status


def test_the_response_of_a_transaction():
    world, most = test_txn.World(), MAX_RESPONSE_BYTES // MIB
    world.txn(test_txn.put(b"a", bytes(MIB)))
    assert len(world.txn(*[test_txn.get(b"a")] * most)["responses"]) == most
    assert "would exceed" in world.txn(*[test_txn.get(b"a")] * (most + 1))


def open_streams(server, total):
    caller = test_limits.attack(server)
    test_limits.acknowledge(caller)
    for number in numbers(total):
        caller.send(caller.request(number))
    return caller


def test_the_streams_of_a_connection_and_of_a_member():
    server = Server()
    test_limits.use(server, StreamingEcho)
    callers = [open_streams(server, connection.MAX_SERVED_STREAMS + 1)]
    assert len(test_limits.handlers(server)) == connection.MAX_SERVED_STREAMS
    callers += [open_streams(server, connection.MAX_SERVED_STREAMS) for _ in range(2)]
    assert server.http2.counted_streams == connection.MAX_COUNTED_STREAMS
    assert not any(one.closed for one in callers)
    assert engine.MAX_STREAMS > connection.MAX_SERVED_STREAMS
