"""
Maintenance through etcd's API.  The literal responses and errors are those that etcd
3.4.23 gave to the same requests, with other ids and sizes.
"""

from __future__ import annotations

from hashlib import sha256
from io import BytesIO
from typing import Any

import pytest
from attrs import evolve
from twisted.internet.task import Clock

from kvdb.api.etcd.backend import shown_id
from kvdb.api.etcd.calls import UNREAD_SECONDS
from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import (
    AlarmRequest,
    AlarmType,
    DefragmentRequest,
    DeleteRangeRequest,
    HashKVRequest,
    HashRequest,
    MoveLeaderRequest,
    PutRequest,
    RequestOp,
    SnapshotRequest,
    StatusRequest,
    TxnRequest,
)
from kvdb.api.etcd.services.kv import KV
from kvdb.api.etcd.services.maintenance import Maintenance
from kvdb.api.etcd.transactions.txn import Txn
from kvdb.api.etcd.version import VERSION
from kvdb.core.bolt.reader import BoltReader
from kvdb.core.bolt.records import KEYS, revision_key
from kvdb.core.node.backup.online import MAX_BACKUPS
from kvdb.core.store.commands import Compact, Delete, Put
from kvdb.core.store.store import Store
from tests.api.etcd.calling import CALLER, Api, Stream, backend_of
from tests.support.local_database import LocalDatabase


def shown(node_id: int) -> str:
    """A member's id in JSON."""
    return str(shown_id(node_id, 32))


HEADER = {"cluster_id": "7", "member_id": shown(1), "raft_term": "2"}
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE = "etcdserver: mvcc: required revision is a future revision"
NO_SPACE = {"alarms": [{"memberID": shown(1), "alarm": "NOSPACE"}]}


@pytest.fixture
def database() -> LocalDatabase:
    return LocalDatabase()


@pytest.fixture
def maintenance(database: LocalDatabase) -> Maintenance:
    return Maintenance(backend_of(database, Clock()))


@pytest.fixture
def api(maintenance: Maintenance) -> Api:
    clock: Any = maintenance.backend.clock
    keys = KV(maintenance.backend)
    services = {**maintenance.services(), **keys.services(), **Txn(keys).services()}
    return Api(services, clock)


def test_status(api: Api, database: LocalDatabase) -> None:
    status = api.call("Maintenance/Status", StatusRequest())
    assert status == {
        "header": {**HEADER, "revision": "1"},
        "version": VERSION,
        "leader": shown(1),
        "raftIndex": "3",
        "raftTerm": "2",
        "raftAppliedIndex": "3",
        "storageVersion": "3.6.0",
        "dbSizeQuota": str(1 << 30),
    }
    assert [int(part) >= 0 for part in VERSION.split(".")] == [True] * 3
    alone = evolve(database.status(), leader=None, role="learner", store_bytes=9)
    database.status = lambda: alone  # type: ignore[method-assign]
    database.full = True
    status = api.call("Maintenance/Status", StatusRequest())
    assert status["errors"] == [
        "etcdserver: no leader",
        f"memberID:{shown_id(1, 32)} alarm:NOSPACE ",
    ]
    assert (status["isLearner"], "leader" in status) == (True, False)
    assert status["dbSize"] == status["dbSizeInUse"] == "9"


def test_alarms_follow_the_disk(api: Api, database: LocalDatabase) -> None:
    def alarms(**request: Any) -> Any:
        found = api.call("Maintenance/Alarm", AlarmRequest(**request))
        assert found.pop("header") == {**HEADER, "revision": "1"}
        return found

    assert alarms() == {}
    database.full = True
    assert alarms() == alarms(alarm=AlarmType.NOSPACE) == NO_SPACE
    assert alarms(alarm=AlarmType.CORRUPT) == {}
    for kind in AlarmType:
        assert alarms(action=AlarmRequest.DEACTIVATE, alarm=kind) == {}
    assert alarms(action=AlarmRequest.ACTIVATE) == {}
    assert alarms() == NO_SPACE


def test_the_alarm_corrupt_cannot_be_activated(api: Api) -> None:
    activate = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=AlarmType.CORRUPT)
    assert (
        api.call("Maintenance/Alarm", activate)
        == "the alarm CORRUPT cannot be activated"
    )


def test_alarms_of_clients(api: Api, database: LocalDatabase) -> None:
    def alarms(**request: Any) -> Any:
        found = api.call("Maintenance/Alarm", AlarmRequest(**request))
        return [one.get("memberID", "0") for one in found.get("alarms", ())]

    def put() -> Any:
        return api.call("KV/Put", PutRequest(key=b"a", value=b"1"))

    activate = {"action": AlarmRequest.ACTIVATE, "alarm": AlarmType.NOSPACE}
    disarm = {"action": AlarmRequest.DEACTIVATE, "alarm": AlarmType.NOSPACE}
    database.write(Put(b"b", b"1"))
    assert alarms(**activate) == alarms(**activate) == ["0"]
    assert alarms(**activate, memberID=7) == ["7"]
    assert alarms() == ["0", "7"]
    no_space = "etcdserver: mvcc: database space exceeded"
    assert put() == no_space
    put_op = RequestOp(request_put=PutRequest(key=b"a"))
    inner = RequestOp(request_txn=TxnRequest(failure=[put_op]))
    assert api.call("KV/Txn", TxnRequest(success=[inner])) == no_space
    deleted = api.call("KV/DeleteRange", DeleteRangeRequest(key=b"b"))
    assert deleted["deleted"] == "1"
    assert Store.open(database.store.engines).alarms.active == {0: None, 7: None}
    assert alarms(**disarm) == ["0"]
    assert put() == no_space
    assert alarms(**disarm, memberID=7) == ["7"]
    assert alarms(**disarm, memberID=7) == []
    assert "header" in put()


def test_defragment(api: Api, database: LocalDatabase) -> None:
    assert api.call("Maintenance/Defragment", DefragmentRequest()) == {}
    assert database.store.is_reclaim_requested


def test_checksums(api: Api, database: LocalDatabase) -> None:
    def hash_kv(revision: int = 0) -> Any:
        return api.call("Maintenance/HashKV", HashKVRequest(revision=revision))

    for number in range(100):
        database.write(Put(b"%d" % number, b"x"))
    first = hash_kv()
    assert first["header"] == {**HEADER, "revision": "101"}
    assert first["compact_revision"] == "-1"
    assert first["hash_revision"] == "101"
    assert api.call("Maintenance/Hash", HashRequest())["hash"] == first["hash"]
    seen = {hash_kv(revision)["hash"] for revision in range(2, 102)}
    assert len(seen) == 100
    database.write(Put(b"0", b"y"))
    database.write(Delete(b"1"))
    assert hash_kv()["hash"] not in seen
    assert hash_kv(101)["hash"] == first["hash"]
    database.write(Compact(100))
    assert hash_kv(100) == COMPACTED
    after = hash_kv(101)
    assert (after["hash"], after["compact_revision"]) == (first["hash"], "100")
    assert hash_kv(104) == FUTURE
    assert database.store.open_ranges == set()


def test_the_checksum_is_that_of_keys_and_records(
    api: Api, database: LocalDatabase
) -> None:
    database.write(Put(b"a", b"b"))
    # CRC-32C of: lengths 1 and 33, "a", revisions 2 and 2, version 1, no lease, "b".
    assert api.call("Maintenance/Hash", HashRequest())["hash"] == 258783712


def test_leadership(api: Api, database: LocalDatabase) -> None:
    def move(to: int) -> Any:
        return api.call("Maintenance/MoveLeader", MoveLeaderRequest(targetID=to))

    assert move(5) == "etcdserver: bad leader transferee"
    assert move(1) == {}
    assert database.asked == [("lead", 1)]
    follower = evolve(database.status(), leader=2)
    database.status = lambda: follower  # type: ignore[method-assign]
    assert move(1) == "etcdserver: not leader"


class TestSnapshot:
    """The stream of a snapshot."""

    @pytest.fixture
    def stream(self) -> Stream:
        return Stream()

    @pytest.fixture
    def call(self, maintenance: Maintenance, stream: Stream) -> Any:
        return maintenance.snapshot(stream, CALLER)

    @pytest.fixture
    def clock(self, maintenance: Maintenance) -> Any:
        return maintenance.backend.clock

    def test_a_whole_snapshot(
        self, call: Any, stream: Stream, clock: Clock, database: LocalDatabase
    ) -> None:
        for number in range(9):
            database.write(Put(b"%d" % number, bytes(20_000)))
        call.received(SnapshotRequest())
        call.half_closed()
        clock.pump([0.0] * 60)
        assert stream.is_finished
        call.stopped()
        assert database.backups.open == 0
        assert len(stream.sent) > 5
        data = b"".join(one.blob for one in stream.sent)
        assert len(data) % 512 == 32
        assert stream.sent[-1].blob == sha256(data[:-32]).digest()
        left = [one.remaining_bytes for one in stream.sent]
        assert left[0] == len(data) - 32 - len(stream.sent[0].blob)
        assert left[-2:] == [0, 0]
        stored = dict(BoltReader.open(BytesIO(data)).pairs(KEYS))
        assert list(stored) == [revision_key(number) for number in range(2, 11)]

    def test_a_slow_client(
        self, call: Any, stream: Stream, clock: Clock, database: LocalDatabase
    ) -> None:
        call.pause()
        call.received(SnapshotRequest())
        clock.pump([0.0] * 9)
        clock.advance(UNREAD_SECONDS - 1)
        assert stream.sent == []
        call.resume()
        clock.pump([0.0] * 9)
        assert stream.is_finished
        call.stopped()
        assert (database.backups.open, clock.getDelayedCalls()) == (0, [])

    def test_a_client_that_reads_nothing(
        self, call: Any, stream: Stream, clock: Clock, database: LocalDatabase
    ) -> None:
        call.received(SnapshotRequest())
        call.pause()
        clock.advance(UNREAD_SECONDS)
        assert stream.error is not None
        assert stream.error.code == Code.DEADLINE_EXCEEDED
        call.stopped()
        assert (database.backups.open, clock.getDelayedCalls()) == (0, [])

    def test_a_full_disk(
        self,
        call: Any,
        stream: Stream,
        clock: Clock,
        database: LocalDatabase,
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        """It is refused before it takes the space that the store needs."""
        for number in range(50):
            database.write(Put(b"%d" % number, b""))
        # Only keys that are older than the history are sorted on disk.
        database.write(Compact(database.store.revision))
        database.backups.room = lambda: -1
        monkeypatch.setattr(
            "kvdb.core.store.snapshots.etcd_snapshot.UNCHECKED_BYTES", 100
        )
        call.received(SnapshotRequest())
        clock.pump([0.0] * 9)
        assert stream.error is not None
        assert stream.error.code == Code.RESOURCE_EXHAUSTED
        call.stopped()
        assert (database.backups.open, clock.getDelayedCalls()) == (0, [])

    def test_too_many_snapshots(
        self, call: Any, stream: Stream, database: LocalDatabase
    ) -> None:
        for _ in range(MAX_BACKUPS):
            database.open_backup()
        call.received(SnapshotRequest())
        assert stream.error.code == Code.UNAVAILABLE
        assert stream.sent == []
