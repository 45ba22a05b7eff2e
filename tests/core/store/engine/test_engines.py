"""The directory of engines."""

from __future__ import annotations

import os
import re
from contextlib import closing
from itertools import islice
from pathlib import Path
from unittest import mock

import pytest
from rocksdict import Options, Rdict
from twisted.trial.unittest import SynchronousTestCase

from kvdb.common import portable
from kvdb.core.node.backup.online import Backups
from kvdb.core.store.commands import (
    Compact,
    Put,
    Record,
)
from kvdb.core.store.engine import rocks
from kvdb.core.store.engine.base import Engine, EngineError
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.engine.memory import MemoryEngine, MemoryEngines
from kvdb.core.store.engine.rocks import RocksEngine, RocksEngines
from kvdb.core.store.snapshots import etcd_snapshot
from kvdb.core.wal.filesystem import DiskFull, RealFileSystem
from kvdb.core.wal.sync_thread import OneThread
from tests.core.store.suite import OnRocks
from tests.support.processes import until


class RocksDirectoryTests(OnRocks):
    """The directory of engines with RocksDB."""

    engines: RocksEngines

    def names(self) -> list[str]:
        return sorted(path.name for path in Path(self.engines.directory).iterdir())

    def test_an_install_removes_the_previous_engine(self) -> None:
        self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])
        receiver = self.store.receive_snapshot()
        self.assertEqual(
            self.names(), ["CURRENT", "engine-00000001", "engine-00000002"]
        )
        taken = self.store.open_snapshot()
        for chunk in taken.chunks():
            receiver.write(chunk)
        taken.close()
        receiver.finish()
        self.store.install(receiver)
        self.assertEqual(self.names(), ["CURRENT", "engine-00000002"])

    def test_an_archive_beside_the_engine_stays_and_stops_no_snapshot(self) -> None:
        archive = "engine-00000001.tar.gz"
        Path(self.engines.directory, archive).touch()
        self.store.receive_snapshot().abort()
        self.assertEqual(self.names(), ["CURRENT", "engine-00000001", archive])

    def test_discarding_an_engine_needs_no_space(self) -> None:
        """
        RocksDB flushes when it closes; a second attempt would remove the new engine.
        """
        old = self.store.engine
        close = RocksEngine.close

        def close_if_it_fits(engine: RocksEngine) -> None:
            close(engine)
            if engine is old:
                raise DiskFull("no space for the last flush")

        self.patch(RocksEngine, "close", close_if_it_fits)
        self.do(Put(b"k", b"v"))
        receiver = self.store.receive_snapshot()
        taken = self.store.open_snapshot()
        for chunk in taken.chunks():
            receiver.write(chunk)
        taken.close()
        receiver.finish()
        self.store.install(receiver)
        self.assertEqual(self.names(), ["CURRENT", "engine-00000002"])
        self.assertEqual(self.store.get(b"k"), Record(b"v", 2, 2, 1))

    def test_an_aborted_snapshot_leaves_nothing(self) -> None:
        self.store.receive_snapshot().abort()
        self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])

        def fail(_: RocksEngine) -> None:
            raise EngineError("an earlier write has failed")

        staged = self.engines.stage()
        staged.close()
        with mock.patch.object(RocksEngine, "close", fail):
            self.engines.discard(staged)
        self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])

    def test_an_engine_that_cannot_be_created_leaves_nothing(self) -> None:
        def create(path: str, **_: object) -> None:
            Path(path, "LOG").touch()
            raise OSError("IO error: No space left on device: While appending")

        self.patch(rocks, "Rdict", create)
        with self.assertRaises(DiskFull):
            self.engines.stage()
        self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])

    @pytest.mark.slow
    def test_a_file_for_etcd_leaves_nothing_wherever_it_ends(self) -> None:
        for number in range(2000):
            self.do(Put(b"%d" % number, bytes(50)))
        self.do(Compact(1000))
        backups = Backups(self.store, lambda: 0.0)
        taken, is_whole = 0, False
        while not is_whole:
            backup = backups.open_for_etcd()
            is_whole = len(list(islice(backup.pieces, taken))) < taken
            backup.close()
            self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])
            taken += 5
        self.assertEqual(backups.open, 0)

    def test_a_file_for_etcd_needs_no_sync(self) -> None:
        """The reactor would wait for it, as for those with which RocksDB opens."""
        for number in range(100):
            self.do(Put(b"%d" % number, b"v"))
        self.do(Compact(self.store.revision))  # only keys without history are sorted
        files = set()
        for in_memory in (0, 1 << 20):
            self.patch(etcd_snapshot, "UNCHECKED_BYTES", in_memory)
            with (
                mock.patch.object(rocks, "Rdict", side_effect=AssertionError),
                mock.patch.object(portable, "sync_data", side_effect=AssertionError),
                mock.patch.object(portable, "sync_file", side_effect=AssertionError),
                closing(Backups(self.store, lambda: 0.0).open_for_etcd()) as backup,
            ):
                files.add(b"".join(backup.pieces))
                self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])
        self.assertEqual(len(files), 1)

    def test_a_file_for_etcd_outlives_its_store(self) -> None:
        """A snapshot from the leader may replace the store in the meantime."""
        for number in range(2000):
            self.do(Put(b"%d" % number, bytes(50)))
        self.store.engine.flush()
        backups = Backups(self.store, lambda: 0.0)
        backup = backups.open_for_etcd()
        whole = b"".join(backup.pieces)
        backup.close()
        for before in (1, 12, 20):
            backup = backups.open_for_etcd()
            parts = list(islice(backup.pieces, before))
            receiver = self.store.receive_snapshot()
            taken = self.store.open_snapshot()
            for chunk in taken.chunks():
                receiver.write(chunk)
            taken.close()
            receiver.finish()
            self.store.install(receiver)
            self.assertEqual(b"".join([*parts, *backup.pieces]), whole)
            backup.close()

    def test_leftovers_of_a_crash_are_removed_at_the_next_start(self) -> None:
        self.do(Put(b"k", b"v"))
        self.store.engine.flush()
        staged = self.engines.stage()
        staged.write({b"x": b"y"})
        staged.close()
        Path(self.engines.directory, "CURRENT.new").write_bytes(b"engine-0")
        self.reopen()
        self.assertEqual(self.names(), ["CURRENT", "engine-00000001"])
        self.assertEqual(self.store.get(b"k"), Record(b"v", 2, 2, 1))

    def test_an_engine_is_durable_before_it_is_named(self) -> None:
        """
        Fault in etcd (#22401): the directory of a received snapshot is not synced.
        """
        done: list[str] = []

        class Noting(RealFileSystem):
            def make_directory(self, path: str) -> None:
                super().make_directory(path)
                done.append(f"make {path.rpartition('/')[2]}")

            def rename(self, old: str, new: str) -> None:
                done.append(f"name {new.rpartition('/')[2]}")
                super().rename(old, new)

        engines = RocksEngines(Noting(OneThread(None)), f"{self.mktemp()}/store")
        engines.open().close()
        self.assertEqual(done[-2:], ["make engine-00000001", "name CURRENT"])

    def test_a_damaged_current_removes_nothing(self) -> None:
        self.do(Put(b"k", b"v"))
        self.store.engine.flush()
        current = Path(self.engines.directory, "CURRENT")
        for damage in (b"", b"engine-00000009\n", b"..\n", None):
            if damage is None:
                current.unlink()
                Path(self.engines.directory, "engine-00000002").mkdir()
            else:
                current.write_bytes(damage)
            with self.assertRaisesRegex(EngineError, "CURRENT"):
                RocksEngines(self.engines.filesystem, self.engines.directory).open()
        current.write_bytes(b"engine-00000001\n")
        self.reopen()
        self.assertEqual(self.store.get(b"k"), Record(b"v", 2, 2, 1))

    def test_rocksdb_writes_no_wal(self) -> None:
        for number in range(20):
            self.do(Put(b"%d" % number, bytes(1000)))
        logs = list(Path(self.engines.directory, "engine-00000001").glob("*.log"))
        self.assertEqual([path.stat().st_size for path in logs], [0] * len(logs))
        self.assertEqual(len(logs), 1)

    def test_rocksdb_errors_have_path_and_remedy(self) -> None:
        path = self.mktemp()
        Path(path).write_text("not a directory")
        with self.assertRaisesRegex(EngineError, f"{path}.*restore a backup"):
            RocksEngine(path)

    def test_a_corrupt_block_does_not_end_a_scan(self) -> None:
        path = self.mktemp()
        engine = RocksEngine(path)
        engine.write({b"%05d" % number: os.urandom(200) for number in range(2000)})
        engine.flush()
        engine.close()
        [table] = Path(path).glob("*.sst")
        content = bytearray(table.read_bytes())
        content[len(content) // 2] ^= 1
        table.write_bytes(content)
        engine = RocksEngine(path)
        self.addCleanup(engine.close)
        for read in (
            lambda: list(engine.scan(b"", b"\xff")),
            lambda: list(engine.open_view().scan(b"", b"\xff")),
            lambda: [engine.get(b"%05d" % number) for number in range(2000)],
            lambda: engine.get_many([b"%05d" % number for number in range(2000)]),
        ):
            self.assertRaisesRegex(EngineError, f"{path}.*checksum", read)

    def test_a_full_disk_is_reported_as_such(self) -> None:
        for text in ("No space left on device", "Disk quota exceeded"):
            error = Exception(f"IO error: {text}: 000012.sst")
            self.assertIsInstance(rocks._engine_error("/d", error), DiskFull)

    def test_permission_errors_are_not_disk_errors(self) -> None:
        """For example after a restore by another user."""
        error = Exception("IO error: While open a file: 000012.sst: Permission denied")
        told = str(rocks._engine_error("/d", error))
        self.assertRegex(told, "000012.sst.*the owner of these files")
        self.assertNotIn("remove", told)

    def test_an_engine_that_fails_is_an_engine_error(self) -> None:
        def fail(*args: object) -> None:
            raise ValueError("Corruption: block checksum mismatch")

        class Broken:
            write = flush = get = staticmethod(fail)

        engine = RocksEngine(self.mktemp())
        real, engine._db = engine._db, Broken()  # type: ignore[assignment]
        self.assertRaisesRegex(EngineError, "checksum", engine.write, {b"a": b"b"})
        self.assertRaisesRegex(EngineError, "checksum", engine.flush)
        self.assertRaisesRegex(EngineError, "checksum", engine.get_many, [b"a"])
        engine._db = real
        engine.close()


class SettingsTests(SynchronousTestCase):
    """The settings of RocksDB are those of the current release."""

    def test_settings_apply_to_existing_directories(self) -> None:
        path = self.mktemp()
        other = Options(raw_mode=True)
        other.create_if_missing(True)
        Rdict(path, options=other).close()
        for _ in range(2):
            engine = RocksEngine(path)
            capacity = engine._db.property_int_value("rocksdb.block-cache-capacity")
            engine.write({b"k": b"v"})
            engine.close()
            self.assertEqual(capacity, rocks.CACHE_BYTES)
            newest = max(Path(path).glob("OPTIONS-*")).read_text()
            self.assertIn("cache_index_and_filter_blocks=false", newest)
            self.assertIn(f"write_buffer_size={rocks.WRITE_BUFFER_BYTES}", newest)


def test_tables_keep_their_format_whatever_rocksdict_defaults_to(tmp_path, monkeypatch):
    def with_other_defaults(real=rocks.BlockBasedOptions):
        table = real()
        table.set_format_version(5)
        table.set_checksum_type(rocks.ChecksumType.crc32c())
        return table

    monkeypatch.setattr(rocks, "BlockBasedOptions", with_other_defaults)
    RocksEngine(str(tmp_path)).close()
    options = max(tmp_path.glob("OPTIONS-*")).read_text().split()
    assert {"format_version=6", "checksum=kXXH3"} <= set(options)


class TombstonesTests(SynchronousTestCase):
    """Deleted keys do not slow down reads of other keys."""

    count = 60_000

    def setUp(self) -> None:
        self.options = rocks._options()
        self.options.enable_statistics()
        self.patch(rocks, "_options", lambda *_: self.options)
        self.engine = RocksEngine(self.mktemp())
        self.addCleanup(self.engine.close)
        keys = [b"m%08d" % number for number in range(self.count)]
        self.engine.write(dict.fromkeys(keys, b"v"))
        self.engine.write({b"a": b"first", b"z": b"last"})
        self.engine.flush()
        self.engine.write(dict.fromkeys(keys))

    def skipped(self) -> int:
        """How many deleted entries scans have read so far."""
        [count] = re.findall(
            r"rocksdb\.number\.iter\.skip COUNT : (\d+)",
            self.options.get_statistics() or "",
        )
        return int(count)

    def test_a_scan_does_not_read_tombstones_beyond_its_end(self) -> None:
        for low, high, found in (
            (b"a", b"m", [b"a"]),
            (b"b", b"m", []),
            (b"n", b"o", []),
        ):
            self.assertEqual([key for key, _ in self.engine.scan(low, high)], found)
            self.assertEqual(self.skipped(), 0)
        self.assertEqual(len(list(self.engine.scan(b"a", b"zz"))), 2)
        self.assertGreaterEqual(self.skipped(), self.count)

    def test_files_full_of_tombstones_are_compacted(self) -> None:
        self.engine.flush()
        files = self.engine._db.live_files
        until(
            lambda: not any(file["num_deletions"] for file in files()),
            "RocksDB compacts them",
        )
        self.assertEqual(len(list(self.engine.scan(b"", b"zz"))), 2)


class MemoryEngineTests(SynchronousTestCase):
    """Properties of the in-memory engine only."""

    def test_a_staged_engine_is_lost_in_a_crash(self) -> None:
        engines = MemoryEngines()
        engines.stage().write({b"a": b"b"})
        engines.crash()
        self.assertIsNone(engines.open().get(b"a"))


class WriteBatchTests(SynchronousTestCase):
    """What is read through a batch."""

    def test_what_was_read_ahead_is_forgotten_when_the_batch_is_written(self) -> None:
        engine = MemoryEngine()
        engine.write({b"a": b"old"})
        batch = WriteBatch(engine)
        batch.read_ahead([b"a", b"b"])
        batch.changes.update({b"a": b"new", b"b": b"new"})
        batch.write()
        self.assertEqual((batch.read(b"a"), batch.read(b"b")), (b"new", b"new"))


class ViewTests(SynchronousTestCase):
    """A view is of one point in time."""

    def make_engine(self) -> Engine:
        return MemoryEngine()

    def test_a_view_does_not_change(self) -> None:
        engine = self.make_engine()
        engine.write({b"%d" % number: b"old" for number in range(6)})
        expected = list(engine.scan(b"", b"z"))
        view = engine.open_view()
        engine.write({b"1": None, b"2": b"new", b"7": b"new"})
        seen = []
        for number, pair in enumerate(view.scan(b"", b"z")):
            seen.append(pair)
            engine.write({b"%d" % (5 - number): None, b"3x": b"new"})
            engine.flush()
        self.assertEqual(seen, expected)
        self.assertEqual(list(view.scan(b"2", b"4")), expected[2:4])
        view.close()
        self.assertEqual(list(engine.scan(b"", b"7")), [(b"3x", b"new")])
        engine.close()


class ViewOnRocksTests(ViewTests):
    def make_engine(self) -> Engine:
        return RocksEngine(self.mktemp())
