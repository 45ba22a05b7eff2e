"""Transactions, compaction, alarms and hashes, and what a crash leaves of them."""

import pytest

from kvdb.common.key_range import ALL_KEYS
from kvdb.core.store.commands import Member, Put
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.engine.memory import MemoryEngine, MemoryEngines
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import PutKey, Transaction
from kvdb.tools.offline.files import real_filesystem
from tests.support.entries import entry
from tests.upstream.members import after_power_loss, single, three

COMPACTED = "mvcc: required revision has been compacted"
FUTURE = "mvcc: required revision is a future revision"


def test_a_single_member_acknowledges_only_what_survives_a_power_loss():
    """
    Fault in etcd (#14370): a single member acknowledges a write before it is durable.
    """
    client, expected = single(), {}
    for number in range(20):
        client.put(b"%d" % number)
        expected[b"%d" % number] = b""
        client = after_power_loss(client)
        assert client.keys() == expected


def test_an_entry_is_applied_once_wherever_the_store_was_last_flushed():
    """
    Fault in etcd (#13766, #11652, #11935, #14429): the applied index is not saved
    atomically with the data, so a restart skips or repeats entries.
    """
    for flushed_after in range(6):
        client = single()
        engine = client.cluster.machines[1].engines.current
        steps = [
            ("LeaseGrant", {"ID": 5, "TTL": 100}),
            ("Put", {"key": b"a", "lease": 5}),
            ("LeaseRevoke", {"ID": 5}),
            ("Alarm", {"action": "GET"}),
            ("Defragment", {}),
            ("Put", {"key": b"a"}),
        ]
        for number, (rpc, fields) in enumerate(steps):
            assert not isinstance(client.call(rpc, **fields), str), "an error"
            if number == flushed_after:
                engine.flush()
        found = after_power_loss(client).call("Range", key=b"a")
        assert (found.header.revision, found.kvs[0].version) == (4, 1)


@pytest.mark.parametrize("flushed", [False, True])
@pytest.mark.parametrize("swept", [False, True])
def test_a_crash_during_compaction_does_not_lower_the_revision(swept, flushed):
    """
    The newest revision is a deletion, of which a compaction may leave no trace.

    Fault in etcd (#17780): after a crash during compaction the revision is lower than
    before.
    """
    client = single()
    client.put(b"a")
    newest = client.call("DeleteRange", key=b"a").header.revision
    client.call("Compact", revision=newest)
    if swept:
        client.cluster.run(0.5)
    client = after_power_loss(client, flushed=flushed)
    assert client.put(b"b") == newest + 1
    assert client.call("Range", key=b"a", revision=newest - 1) == COMPACTED


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(("revision", "error"), [(2, COMPACTED), (99, FUTURE)])
def test_a_transaction_with_an_unreadable_revision_changes_no_member(
    revision, error, is_nested
):
    """
    Only one member answers the read, but all must know that it fails.

    Fault in etcd (#18667, #21432): a transaction that reads a compacted revision fails
    on one member and writes on the others.
    """
    cluster, leader, follower = three()
    leader.put(b"a")
    leader.call("Compact", revision=leader.put(b"a"))
    read = {"request_range": {"key": b"a", "revision": revision}}
    if is_nested:
        read = {"request_txn": {"success": [read]}}
    assert follower.call("Txn", success=[{"request_put": {"key": b"b"}}, read]) == error
    cluster.settle()
    assert [(n.store.revision, n.store.get(b"b")) for n in cluster.nodes()] == [
        (3, None)
    ] * 3


def test_a_transaction_that_the_engine_interrupts_leaves_no_part(monkeypatch):
    """
    Fault in etcd (#18799): an error in the middle of a transaction leaves a part of it.
    """
    engines = MemoryEngines()
    store = Store.open(engines)
    store.bootstrap(1, [Member(1, "http://127.0.0.1:1")])
    before = store.revision

    def get_many(engine, keys):
        if any(key.endswith(b"second") for key in keys):
            raise EngineError("cannot read")
        return real(engine, keys)

    real = MemoryEngine.get_many
    puts = PutKey(b"first", b""), PutKey(b"second", b"")
    with monkeypatch.context() as patch, pytest.raises(EngineError):
        patch.setattr(MemoryEngine, "get_many", get_many)
        store.apply([entry(store.applied_index + 1, Transaction(success=puts))])
    store.close()
    store = Store.open(engines)
    assert (store.revision, store.get(b"first")) == (before, None)


def test_a_deleted_key_is_in_no_later_read_and_no_event_comes_twice():
    """
    The writes are applied in one batch, and so are read from its buffer.

    Fault in etcd (#17230, #17247): a buffer of recent writes returns a deleted key, or
    repeats an event.
    """
    client = single()
    watch = client.watch(key=b"a")
    client.begin("Put", key=b"a")
    client.begin("DeleteRange", key=b"a")
    client.begin("DeleteRange", key=b"a")
    client.call("Txn", success=[{"request_put": {"key": b"b"}}])
    assert client.keys() == {b"b": b""}
    assert watch.events() == [("PUT", b"a", 2), ("DELETE", b"a", 3)]


def test_the_alarm_nospace_refuses_nested_puts_and_allows_reads():
    """
    Fault in etcd (#22140, #14884): the space quota overlooks nested transactions, or
    refuses read-only ones.
    """
    client = single()
    client.put(b"a")
    client.call("Alarm", action="ACTIVATE", alarm="NOSPACE", memberID=1)
    nested = {"request_txn": {"success": [{"request_put": {"key": b"b"}}]}}
    assert client.call("Txn", success=[nested]) == "mvcc: database space exceeded"
    read = client.call("Txn", success=[{"request_range": {"key": b"a"}}])
    assert read.responses[0].response_range.count == 1


def test_an_alarm_without_a_type_is_not_activated():
    """Fault in etcd (#13084): an alarm without a type is activated."""
    client = single()
    client.call("Alarm", action="ACTIVATE", memberID=1)
    assert not client.call("Alarm", action="GET").alarms
    assert client.put(b"a") == 2


def test_members_have_equal_hashes_however_far_they_have_swept():
    """Fault in etcd (#16048): comparing hashes fails just after a compaction."""
    cluster, leader, follower = three()
    for _ in range(3):
        leader.put(b"a")
        leader.call("DeleteRange", key=b"a")
    newest = leader.put(b"b")
    before = leader.call("HashKV", revision=newest).hash
    leader.call("Compact", revision=newest - 1)
    hashes = {leader.call("HashKV", revision=newest).hash}
    cluster.run(0.5)
    hashes |= {one.call("HashKV", revision=newest).hash for one in (leader, follower)}
    assert hashes == {before}


def test_a_scan_survives_the_installation_of_a_snapshot(tmp_path):
    """
    Hashes and long ranges scan in slices, while the engine may be replaced.

    Fault in etcd (#22637, #13501): a snapshot replaces the store while a hash or
    another read is using it.
    """
    stores = []
    for name in ("old", "new"):
        store = Store.open(RocksEngines(real_filesystem(), str(tmp_path / name)))
        store.bootstrap(1, [Member(1, "http://127.0.0.1:1")])
        puts = [Put(b"%04d" % number, name.encode() * 300) for number in range(500)]
        store.apply([entry(index, put) for index, put in enumerate(puts, 2)])
        store.engine.flush()
        stores.append(store)
    old, new = stores
    begun, waiting = old.open_range(), old.open_range()
    scan = begun.scan(ALL_KEYS)
    records = [next(scan)]
    receiver = old.receive_snapshot()
    for chunk in new.open_snapshot().chunks():
        receiver.write(chunk)
    receiver.finish()
    old.install(receiver)
    assert old.get(b"0000").value.startswith(b"new")
    records += scan
    assert [record[-3:] for _, record in records] == [b"old"] * 500
    assert list(waiting.scan(ALL_KEYS)) == records
    for one in (begun, waiting, old, new):
        one.close()
