"""Moving data aside: on any layout of volumes, and with a crash at any step."""

import itertools
from pathlib import Path
from random import Random

from twisted.internet.task import Clock

from kvdb.offline.files import real_filesystem
from kvdb.simulation.filesystem import Crashed, SimulatedFileSystem
from kvdb.store.engine.rocks import RocksEngines
from kvdb.wal import aside
from kvdb.wal.data_directory import has_log, why_unusable
from tests.wal.volumes import NAMES, data, fill, texts

__all__ = ["data"]  # a fixture


def test_a_member_deletes_only_its_own_copies(data):
    files = real_filesystem()
    assert not aside.has_data(data)
    fill(data, "first")
    retired = aside.retire(data, "20260101")
    assert not aside.has_data(data)
    assert aside.retire(data, "20260101") == []
    (data / "audit.log").write_text("audit")
    for text in ("second", "third"):
        fill(data, text)
        copies = aside.set_aside(files, str(data))
        assert all(data in Path(one).parents for one in copies)
        assert not has_log(files, str(data))
        assert texts(*copies) == [text] * len(NAMES)
    aside.delete_own_copies(files, str(data))
    assert set(texts(data.parent)) == {"first", "audit"}
    RocksEngines(files, str(data / "store")).open().close()
    assert texts(*retired) == ["first"] * len(NAMES)


def test_a_move_is_finished_after_a_crash_at_any_step():
    before = {f"/data/{name}": name.encode() for name in NAMES}
    after = {f"/data/data.rejoin-1/{name}": name.encode() for name in NAMES}
    for step, seed in itertools.product(range(1, 20), range(5)):
        disk = SimulatedFileSystem(Clock(), Random(seed))
        disk.put_back(before)
        disk.crash_at = step
        try:
            aside.set_aside(disk, "/data")
        except Crashed:
            disk.crash()
            if disk.durable() not in (before, after):
                assert aside.is_split_by_member(disk, "/data")
                assert "moved aside" in why_unusable(disk, "/data")
            aside.set_aside(disk, "/data")
        assert disk.durable() == after
        disk.crash()
        aside.delete_own_copies(disk, "/data")
        assert disk.list("/data") == []
