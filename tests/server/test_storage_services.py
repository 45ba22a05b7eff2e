"""Data directories whose log or store is missing, or belongs to another directory."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from attrs import define, field
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent

from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.messages import HardState
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.wal.filesystem import FileSystem
from kvdb.core.wal.instance import PartsDiffer
from kvdb.server.config.settings import Settings
from kvdb.server.preflight import StartupError
from kvdb.server.storage_services import LogService, StoreService
from kvdb.tools.offline.directory import UnusableDirectory, real_disk, result_of
from kvdb.tools.offline.files import real_filesystem
from kvdb.tools.offline.recover import opened
from kvdb.tools.offline.restore import NewCluster, restore
from tests.support.entries import entry
from tests.tools.offline.member import backup_bytes, nothing

ONE = {1: "http://127.0.0.1:1"}
THREE = {n: f"http://127.0.0.1:{n}" for n in (1, 2, 3)}
MISTYPED = THREE | {3: "http://127.0.0.1:33"}


@define
class Host:
    """The parts of `kvdb.server.host.Host` that these two services use."""

    drawn: int = 0
    reactor: Any = field(factory=Clock)
    filesystem: FileSystem = field(factory=real_filesystem)

    def engines(self, directory: str) -> RocksEngines:
        return RocksEngines(self.filesystem, directory)

    def entropy(self, length: int) -> bytes:
        self.drawn += 1
        return self.drawn.to_bytes(length, "little")

    def boot_id(self) -> str:
        return "boot"


@define
class Member:
    """A data directory, and the start of its node."""

    data: Path
    node_id: int = 1
    cluster: dict[int, str] = field(factory=lambda: ONE)
    join: bool = False
    host: Any = field(factory=Host)
    vote: int = 0
    members: dict[int, str] = field(init=False, factory=dict)

    def start(self, write: int = 0, cut: int = 0) -> tuple[int, int]:
        """
        Start it, apply some writes, and stop it; return the last index and the
        revision.

        @param cut: the number of entries to compact from the log.
        """
        settings = Settings(
            node_id=self.node_id,
            cluster=self.cluster,
            join=self.join,
            data_dir=str(self.data),
            listen_host="127.0.0.1",
            port=0,
            max_key_bytes=1000,
            max_value_bytes=1000,
            node=NodeSettings(segment_bytes=8 << 10),
        )
        log_service = LogService(self.host, settings)
        store_service = StoreService(self.host, settings, log_service)
        try:
            log_service.startService()
            store_service.startService()
            data = store_service.data
            assert data is not None
            log, store = data.log, data.store
            self.members = {one.id: one.url for one in store.members.values()}
            if self.vote:
                log.append([], HardState(2, self.vote, log.hard_state.commit))
                result_of(log.sync())
            for index in range(log.last_index() + 1, log.last_index() + 1 + write):
                log.append([entry(index, Put(b"/k", b"v"))], HardState(1, 1, index))
                result_of(log.sync())
            first = store.applied_index + 1
            store.apply(log.entries(first, log.last_index() + 1, 1 << 20))
            if cut:
                store.engine.flush()
                log.compact(log.first_index() - 1 + cut)
            return store.applied_index, store.revision
        finally:
            store_service.stopService()
            log_service.stopService()


def refused(member: Member) -> str:
    """Two starts are refused with the same message: nothing was changed."""
    texts = []
    for _ in range(2):
        with pytest.raises(PartsDiffer) as raised:
            member.start()
        texts.append(str(raised.value))
    assert texts[0] == texts[1]
    assert f"{member.data}/log" in texts[0]
    assert f"{member.data}/store" in texts[0]
    assert "in a cluster of one, restore a backup" in texts[0]
    assert "in a cluster of several members, replace this one" in texts[0]
    return texts[0]


def emptied(path: Path) -> None:
    shutil.rmtree(path)
    path.mkdir()


@pytest.mark.parametrize("cluster", [ONE, THREE])
@pytest.mark.parametrize("join", [False, True])
@pytest.mark.parametrize("lose", [emptied, shutil.rmtree])
@pytest.mark.parametrize("writes", [0, 20])
def test_a_store_without_its_log_is_refused(
    tmp_path: Path,
    cluster: dict[int, str],
    join: bool,
    lose: Callable[[Path], None],
    writes: int,
) -> None:
    member = Member(tmp_path / "data", cluster=cluster)
    member.start(write=writes)
    lose(member.data / "log")
    member.join = join
    assert "missing" in refused(member)


@pytest.mark.parametrize("lose", [emptied, shutil.rmtree])
@pytest.mark.parametrize("cut", [0, 10])
def test_a_log_without_its_store_is_refused(
    tmp_path: Path, lose: Callable[[Path], None], cut: int
) -> None:
    member = Member(tmp_path / "data")
    member.start(write=20, cut=cut)
    lose(member.data / "store")
    assert "the store that belongs to the log is missing" in refused(member)


@pytest.mark.parametrize("part", ["log", "store"])
@pytest.mark.parametrize("other", [ONE, THREE, {1: "http://127.0.0.1:9"}])
def test_parts_of_different_directories_are_refused(
    tmp_path: Path, part: str, other: dict[int, str]
) -> None:
    host = Host()
    member = Member(tmp_path / "data", host=host)
    other_member = Member(tmp_path / "other", cluster=other, host=host)
    member.start(write=20)
    other_member.start(write=20)
    shutil.rmtree(member.data / part)
    shutil.copytree(other_member.data / part, member.data / part)
    refused(member)


@pytest.mark.parametrize("part", ["log", "store"])
def test_parts_of_different_clusters_are_refused_without_an_instance_id(
    tmp_path: Path, part: str
) -> None:
    """As written by a release without instance ids: only the cluster's id differs."""
    member = Member(tmp_path / "data")
    other_member = Member(tmp_path / "other", cluster=THREE)
    member.start(write=20)
    other_member.start(write=20)
    shutil.rmtree(member.data / part)
    shutil.copytree(other_member.data / part, member.data / part)
    (member.data / "store" / "INSTANCE").unlink()
    refused(member)


def test_a_store_without_log_and_instance_id_is_refused(
    tmp_path: Path,
) -> None:
    member = Member(tmp_path / "data")
    member.start(write=20)
    emptied(member.data / "log")
    (member.data / "store" / "INSTANCE").unlink()
    refused(member)


def test_a_store_of_the_previous_release_gets_the_instance_id(tmp_path: Path) -> None:
    member = Member(tmp_path / "data")
    member.start(write=20)
    (member.data / "store" / "INSTANCE").unlink()
    assert member.start() == (21, 21)
    assert (member.data / "store" / "INSTANCE").exists()


def test_an_older_copy_of_the_log_is_refused(tmp_path: Path) -> None:
    member = Member(tmp_path / "data")
    member.start(write=5)
    shutil.copytree(member.data / "log", tmp_path / "copy")
    member.start(write=20)
    shutil.rmtree(member.data / "log")
    shutil.copytree(tmp_path / "copy", member.data / "log")
    assert "it is an older copy" in refused(member)


def test_an_older_copy_of_the_store_is_refused_after_compaction(
    tmp_path: Path,
) -> None:
    member = Member(tmp_path / "data")
    member.start(write=5)
    shutil.copytree(member.data / "store", tmp_path / "copy")
    member.start(write=200, cut=100)
    shutil.rmtree(member.data / "store")
    shutil.copytree(tmp_path / "copy", member.data / "store")
    assert "an older copy" in refused(member)


def test_an_older_copy_of_the_store_is_replayed_from_a_complete_log(
    tmp_path: Path,
) -> None:
    member = Member(tmp_path / "data")
    member.start(write=5)
    shutil.copytree(member.data / "store", tmp_path / "copy")
    member.start(write=20)
    shutil.rmtree(member.data / "store")
    shutil.copytree(tmp_path / "copy", member.data / "store")
    assert member.start() == (26, 26)


def test_a_joining_member_may_restart_without_data(
    tmp_path: Path,
) -> None:
    member = Member(tmp_path / "data", node_id=3, cluster=THREE, join=True)
    assert member.start() == (0, 0)
    assert member.start() == (0, 0)
    shutil.rmtree(member.data / "store")
    assert member.start() == (0, 0)


def test_a_founder_may_restart_without_a_store(tmp_path: Path) -> None:
    member = Member(tmp_path / "data", cluster=THREE)
    assert member.start() == (1, 1)
    assert member.start() == (1, 1)


@pytest.mark.parametrize(
    ("node_id", "cluster"),
    [(1, MISTYPED), (3, MISTYPED), (2, THREE), (1, THREE | {4: "http://127.0.0.1:4"})],
)
def test_a_founder_that_has_only_waited_follows_its_options(tmp_path, node_id, cluster):
    member = Member(tmp_path / "data", cluster=THREE)
    member.start()
    member.node_id, member.cluster = node_id, cluster
    assert member.start() == (1, 1)
    assert member.members == cluster
    member.node_id, member.cluster = 1, THREE
    assert member.start(write=1) == (2, 2)
    assert member.members == THREE


@pytest.mark.parametrize("why", ["data", "vote", "join", "no list"])
def test_other_founders_keep_their_cluster(tmp_path, why):
    member = Member(tmp_path / "data", cluster=THREE, vote=2 if why == "vote" else 0)
    started = member.start(write=1 if why == "data" else 0)
    member.cluster, member.join = ONE if why == "no list" else MISTYPED, why == "join"
    assert member.start() == started
    assert member.members == THREE


def test_another_list_does_not_empty_a_store_beside_an_outdated_log(tmp_path):
    member = Member(tmp_path / "data", cluster=THREE)
    member.start()
    shutil.copytree(member.data / "log", tmp_path / "copy")
    member.start(write=20)
    shutil.rmtree(member.data / "log")
    shutil.copytree(tmp_path / "copy", member.data / "log")
    member.cluster = MISTYPED
    assert "it is an older copy" in refused(member)


@pytest.mark.parametrize(
    ("found", "advice"),
    [("member/snap/db", "kvdbctl import"), (".unfinished/log", "run it again")],
)
def test_no_empty_store_begins_in_place_of_other_data(tmp_path, found, advice):
    (tmp_path / found).parent.mkdir(parents=True)
    (tmp_path / found).touch()
    with pytest.raises(StartupError, match=advice):
        Member(tmp_path).start()
    assert len(list(tmp_path.iterdir())) == 1


@pytest.mark.parametrize(
    ("lost", "size", "levels"),
    [
        pytest.param(5, None, [LogLevel.warn], id="cut within the data"),
        pytest.param(5, 8 << 10, [LogLevel.info], id="torn"),
        pytest.param(-100, None, [], id="cut after the data"),
    ],
)
def test_only_a_log_that_was_cut_short_is_a_warning(
    tmp_path: Path, lost: int, size: int | None, levels: list[LogLevel]
) -> None:
    member = Member(tmp_path / "data")
    member.start(write=3)
    member.start()  # so that the last batch has no entry, which the store would miss
    [path] = (member.data / "log").glob("log-*")
    os.truncate(path, len(path.read_bytes().rstrip(b"\0")) - lost)
    if size is not None:
        os.truncate(path, size)
    with capturedLogs() as events:
        member.start()
    found = [event for event in events if str(path) in formatEvent(event)]
    assert [event["log_level"] for event in found] == levels
    for event in found:
        is_warning = event["log_level"] is LogLevel.warn
        assert ("may be gone" in formatEvent(event)) == is_warning


@pytest.mark.parametrize("cluster", [ONE, THREE])
def test_a_founder_can_be_rescued_from_its_log(
    tmp_path: Path, cluster: dict[int, str]
) -> None:
    member = Member(tmp_path / "data", cluster=cluster)
    _, revision = member.start(write=3)
    shutil.rmtree(member.data / "store")
    with opened(str(member.data), "boot") as found:
        assert found.survey.revision == revision
        assert found.survey.voters == tuple(cluster.values())


def test_a_restored_member_does_not_pass_for_a_founder(tmp_path: Path) -> None:
    member, backup = Member(tmp_path / "data"), tmp_path / "backup"
    backup.write_bytes(backup_bytes([Put(b"/restored", b"")]))
    restore(
        real_disk(), str(backup), str(member.data), 1, NewCluster(members=ONE), nothing
    )
    member.start(write=3)
    shutil.rmtree(member.data / "store")
    with (
        pytest.raises(UnusableDirectory, match="its store is lost"),
        opened(str(member.data), "boot"),
    ):
        pass


def test_a_start_that_fails_after_the_store_has_opened_releases_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the disk has failed")

    member = Member(tmp_path / "data")
    started = member.start(write=3)
    with monkeypatch.context() as patch, pytest.raises(OSError) as raised:
        patch.setattr("kvdb.server.storage_services.open_log_and_store", fail)
        member.start()
    assert member.start() == started
    assert "the disk has failed" in str(raised.value)


def test_no_store_is_created_on_a_volume_that_came_after_the_log_was_opened(
    tmp_path, monkeypatch
):
    data, start = tmp_path / "data", LogService.startService

    def start_and_wait(service):
        start(service)
        data.rename(tmp_path / "hidden")
        data.mkdir()

    monkeypatch.setattr(LogService, "startService", start_and_wait)
    with pytest.raises(StartupError, match="was deleted or moved while"):
        Member(data).start()
    assert list(data.iterdir()) == []
