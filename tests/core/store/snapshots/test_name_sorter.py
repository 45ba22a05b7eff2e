"""The merge sort of names, with a real temporary file."""

from __future__ import annotations

import errno
from contextlib import closing
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from kvdb.core.store.engine.memory import MemoryScratchFile
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.errors import Unavailable
from kvdb.core.store.snapshots import name_sorter
from kvdb.core.store.snapshots.name_sorter import NameSorter
from kvdb.core.wal.filesystem import DiskFull, RealFile, RealFileSystem
from kvdb.core.wal.sync_thread import OneThread


def sort(
    directory: Path, names: list[bytes], memory_bytes: int = 0, room: int = 1 << 30
) -> list[bytes]:
    engines = RocksEngines(RealFileSystem(OneThread(None)), str(directory))
    sorter = NameSorter(engines.open_scratch, lambda: room, memory_bytes)
    with closing(sorter):
        for name in names:
            sorter.add(name)
        list(sorter.finish())
        assert not list(directory.iterdir())
        return list(sorter.names())


@pytest.mark.parametrize("seed", range(30))
def test_any_names_come_out_in_order(seed, tmp_path, monkeypatch) -> None:
    random = Random(seed)
    for bound in ("RUN_NAMES", "RUN_BYTES", "MERGE_BYTES", "READ_BYTES"):
        monkeypatch.setattr(name_sorter, bound, random.choice([1, 7, 100, 5000]))
    lengths = random.choices([0, 1, 2, 20, 300], k=10 * seed)
    names = [random.randbytes(length) for length in lengths]
    assert sort(tmp_path, names, random.choice([0, 1000, 1 << 20])) == sorted(names)


def test_the_merge_begins_in_steps_and_within_its_memory(monkeypatch) -> None:
    monkeypatch.setattr(name_sorter, "RUN_NAMES", 100)
    monkeypatch.setattr(name_sorter, "MERGE_BYTES", 1000)
    file = mock.Mock(wraps=MemoryScratchFile())
    sorter = NameSorter(lambda: file, lambda: 1 << 30, 0)
    for number in range(1000):
        sorter.add(b"%d" % number)
    assert [file.read.call_count for _ in sorter.finish()] == list(range(1, 11))
    assert sum(call.args[1] for call in file.read.call_args_list) < 1100
    sorter.close()
    sorter.close()
    file.close.assert_called_once()


def test_only_names_beyond_the_memory_need_free_space(tmp_path) -> None:
    assert sort(tmp_path, [b"b", b"a"], memory_bytes=2, room=0) == [b"a", b"b"]
    with pytest.raises(DiskFull):
        sort(tmp_path, [b"b", b"a"], memory_bytes=1, room=0)


@pytest.mark.parametrize("call", ["open", "remove", "write", "read"])
def test_a_failure_of_the_disk_is_an_error_for_the_client(call, tmp_path) -> None:
    owner = RealFile if hasattr(RealFile, call) else RealFileSystem
    with (
        mock.patch.object(owner, call, side_effect=OSError(errno.EIO, "broken")),
        pytest.raises(Unavailable, match="broken"),
    ):
        sort(tmp_path, [b"a"])
