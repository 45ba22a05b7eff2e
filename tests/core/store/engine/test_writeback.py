"""New files of RocksDB are written while they grow."""

from __future__ import annotations

import sys
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from kvdb.core.store.engine import writeback
from kvdb.core.store.engine.writeback import Writeback
from tests.support.processes import PATIENCE

Written = list[tuple[str, int, int]]


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> Written:
    """The parts of files that are written, by the name of the file."""
    found: Written = []

    def write(path: str, start: int, end: int) -> None:
        found.append((Path(path).name, start, end))

    monkeypatch.setattr(writeback, "_write", write)
    return found


def test_only_what_is_new_is_written(tmp_path: Path, written: Written) -> None:
    table, other = tmp_path / "1.sst", tmp_path / "MANIFEST-1"
    table.write_bytes(bytes(10))
    other.write_bytes(bytes(10))
    files = Writeback(str(tmp_path), lambda: False)
    files.stop()
    assert written == [("1.sst", 0, 10)]
    files.write_new()
    with table.open("ab") as file:
        file.write(bytes(5))
    files.write_new()
    assert written == [("1.sst", 0, 10), ("1.sst", 10, 15)]


def test_it_looks_while_files_are_written(tmp_path: Path, written: Written) -> None:
    looked = Event()

    def is_writing() -> bool:
        (tmp_path / "2.sst").write_bytes(b"new")
        if written:
            looked.set()
        return True

    files = Writeback(str(tmp_path), is_writing)
    assert looked.wait(PATIENCE)
    files.stop()
    assert written == [("2.sst", 0, 3)]


def test_a_missing_directory_is_ignored(tmp_path: Path) -> None:
    files = Writeback(str(tmp_path / "none"), lambda: True)
    files.write_new()
    files.stop()


@pytest.mark.skipif(sys.platform != "linux", reason="sync_file_range requires Linux")
def test_the_kernel_accepts_the_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real, results = writeback._sync_file_range, []

    def call(*parameters: Any) -> None:
        results.append(real(*parameters))

    monkeypatch.setattr(writeback, "_sync_file_range", call)
    (tmp_path / "1.sst").write_bytes(bytes(10_000))
    Writeback(str(tmp_path), lambda: False).stop()
    assert results == [0]
