"""Moving data aside: on any layout of volumes, and with a crash at any step."""

import itertools
from random import Random

import pytest
from twisted.internet.task import Clock

from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.wal import aside
from kvdb.core.wal.data_directory import why_unusable
from kvdb.tools.offline.checks.check_log import _OTHER_FILES
from kvdb.tools.offline.files import real_filesystem
from simulation.filesystem import Crashed, SimulatedFileSystem
from tests.core.wal.volumes import NAMES, data, fill, texts

__all__ = ["data"]  # a fixture


def test_a_member_labels_its_own_copies_and_leaves_other_files(data):
    files = real_filesystem()
    assert not aside.has_data(data)
    fill(data, "first")
    retired = aside.retire(data, "20260101")
    assert not aside.has_data(data)
    assert aside.retire(data, "20260101") == []
    others = [data / name for name in ("audit", "log/audit", "store/audit")]
    for path in others:
        path.parent.mkdir(exist_ok=True)
        path.write_text("audit")
    for text in ("second", "third"):
        before = aside.own_copies(files, str(data))
        fill(data, text)
        aside.set_aside(files, str(data))
        aside.label_copies(files, str(data), "20260101")
        copies = set(aside.own_copies(files, str(data))) - set(before)
        assert texts(*copies) == [text] * len(NAMES)
        assert all("/data.old-20260101-" in one for one in copies)
    RocksEngines(files, str(data / "store")).open().close()
    assert [path.read_text() for path in others] == ["audit"] * 3
    assert texts(*retired) == ["first"] * len(NAMES)


def test_every_file_that_fsck_expects_in_a_log_is_moved():
    # A survivor's successor goes on refusing the members that a recovery has abandoned.
    left = {name for name in _OTHER_FILES if not aside.is_members_file(name)}
    assert left == {"lost-members.txt"}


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
        aside.label_copies(disk, "/data", "20260101")
        disk.crash()
        assert aside.own_copies(disk, "/data") == ["/data/data.old-20260101-1"]


@pytest.mark.parametrize("is_split", [False, True])
def test_a_retired_directory_does_not_look_like_a_replaced_members(tmp_path, is_split):
    """A founder that finds a copy's provisional name waits for the old cluster."""
    (tmp_path / "data.rejoin-1/log").mkdir(parents=True)
    (tmp_path / "data.rejoin-1/log/spare").write_text("kept")
    if is_split:
        (tmp_path / ".moving-rejoin-1").touch()
    copy = tmp_path / "data.old-20260101-1"
    assert aside.retire(tmp_path, "20260101") == ([str(copy)] if is_split else [])
    assert list(tmp_path.iterdir()) == [copy]
    assert (copy / "log/spare").read_text() == "kept"
