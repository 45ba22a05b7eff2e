"""
The limits that other tests lower with a patch, at their real values: compiled code
ignores such a patch.  Further ones are beside their helpers, as `test_the_real_...`.
"""

from itertools import count

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.api.queries.deletion import delete_range
from kvdb.common.key_range import ALL_KEYS, KeyRange
from kvdb.common.lanes import Turns
from kvdb.core.database import NoSpaceForHistory
from kvdb.core.node import reads
from kvdb.core.node.writes import proposals
from kvdb.core.node.writes.forwarded_proposals import (
    MAX_FORWARDED_BYTES,
    ForwardedProposals,
)
from kvdb.core.node.writes.write_queues import MAX_BATCH_BYTES
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store import rolling_hash
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import GrantLease, OutcomeStatus, Put, Reason
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.errors import Unavailable
from kvdb.core.store.leases import MAX_LEASES, RESERVED_LEASES
from kvdb.core.store.store import Store
from kvdb.core.store.store_reads import MAX_OPEN_RANGES
from kvdb.core.store.transaction import (
    MAX_CHANGED_KEYS,
    MAX_DELETED_BYTES,
    MAX_DELETED_KEYS,
    DeleteKeys,
    PutKey,
    Transaction,
)
from kvdb.core.wal.records import MAX_ENTRY_BYTES, encode_entry
from tests.core.node.cluster import Cluster
from tests.core.node.full_disk import fill_disk
from tests.support.entries import bootstrap, do

pytestmark = pytest.mark.slow

MIB = 1 << 20
DELETE_ALL = Transaction(success=[DeleteKeys(ALL_KEYS)])


def new_store():
    store = Store.open(MemoryEngines())
    bootstrap(store)
    return store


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
    store, ids = new_store(), count(1000)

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
    store = new_store()
    views = [store.open_range() for _ in range(MAX_OPEN_RANGES)]
    with pytest.raises(Unavailable):
        store.open_range()
    views.pop().close()
    store.open_range()


def fill(store, total, value=b""):
    keys = [b"/b/%06d" % number for number in range(total)]
    for at in range(0, total, 500):
        do(store, *(Put(key, value) for key in keys[at : at + 500]))
    return keys


@pytest.mark.parametrize(
    ("most", "value"), [(MAX_DELETED_KEYS, b""), (MAX_DELETED_BYTES // MIB, bytes(MIB))]
)
def test_the_deletions_of_one_revision(most, value):
    store = new_store()
    keys = fill(store, most + 1, value)
    too_many, allowed = (
        do(store, Transaction(success=[DeleteKeys(KeyRange(first, None))]))[0]
        for first in keys[:2]
    )
    assert too_many.reason is Reason.TOO_MANY_KEYS
    assert allowed.results == (1, most)


def test_the_windows_of_the_rolling_hash():
    store = new_store()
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
