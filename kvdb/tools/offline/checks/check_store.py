"""
Checks the store of a data directory.

All records are read, so RocksDB verifies the checksums of all data blocks, up to the
first bad one: records after it cannot be read in order.  RocksDB does not report the
position of an error in a manifest, so manifests are checked here.  It does not report
bad filter blocks either; these are not checked, because they only make reads slower.
"""

from __future__ import annotations

import os
import re
import struct
from collections import Counter
from collections.abc import Iterator
from typing import Final

from attrs import define, field, frozen
from google_crc32c import value as crc32c

from kvdb.core.node.storage.log_and_store import continues, may_be_ahead
from kvdb.core.store.engine.base import EngineError, Pair
from kvdb.core.store.engine.rocks import ENGINE_NAME, RocksReader, current_engine
from kvdb.core.store.layout import STATE_KEY
from kvdb.core.store.pair_checks import Beside, WrongPair
from kvdb.core.store.pair_kinds import OUTCOMES, RECORDS, TOKENS, kind_of
from kvdb.core.store.releases import REPLICAS_VERSION
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import StoreFormatError, decode_state
from kvdb.core.wal.instance import INSTANCE_REMEDY as PARTS_REMEDY
from kvdb.core.wal.instance import InstanceFile, PartsDiffer
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.tools.offline.backups.archive import ContentDigest
from kvdb.tools.offline.checks.check_log import Read
from kvdb.tools.offline.checks.findings import LATER, REPLACE, START, Findings
from kvdb.tools.offline.directory import OneEngine, read_engine
from kvdb.tools.offline.files import ReadOnlyFileSystem, is_directory

SOME_PAIRS: Final = 1000
"""The most engine records that the check adds to the digest at a time."""

SOME_BYTES: Final = 1 << 20
"""
The size at which the check adds the engine records that it has read to the digest.
"""

_BLOCK: Final = re.compile(r"in (\S+\.sst) offset (\d+)")
_TABLE: Final = re.compile(r"(/\S+\.sst)")
_MANIFEST: Final = re.compile(r"MANIFEST-\d+")

_RECORD_HEAD: Final = struct.Struct("<IHB")
_BLOCK_BYTES: Final = 32 << 10
_CRC_DELTA: Final = 0xA282EAD8


@frozen(slots=True)
class _Fault:
    """
    A kind of invalid engine record.  All records of one kind are reported together.
    """

    prefix: bytes
    remedy: str
    is_error: bool = True


@define(slots=True, eq=False)
class StoreCheck:
    """
    The check of one member's store by `kvdbctl fsck`.

    @ivar digest: the SHA-256 of all keys with their values and revisions; None if not
        all keys could be read.
    """

    directory: str
    findings: Findings
    read: Read
    digest: str | None = None
    _counts_by_kind: Counter[bytes] = field(factory=Counter)
    _faults: dict[_Fault, tuple[int, str]] = field(factory=dict)
    _path: str = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._path = f"{self.directory}/store"

    @property
    def keys(self) -> int:
        """The number of clients' keys that the check has read so far."""
        return self._counts_by_kind[RECORDS.prefix]

    def check(self, log: WriteAheadLog | None) -> None:
        """
        Check every record of the store, and that the store agrees with `log`.  Problems
        are added to `findings`.

        @param log: the log of the same data directory; None if it cannot be read.
        """
        if not is_directory(self._path):
            self._report_no_store(self._path, log)
            return
        name = current_engine(ReadOnlyFileSystem(), self._path)
        if name is None:
            self._check_without_current_file(log)
            return
        path = f"{self._path}/{name}"
        if is_directory(path):
            self._check_manifests(path)
        try:
            with read_engine(self.directory) as engine:
                if self._check_pairs(engine):
                    self._check_state(engine, log)
        except EngineError as error:
            self._report_engine_error(
                path if os.path.isdir(path) else f"{self._path}/CURRENT", error
            )

    def _report_no_store(self, path: str, log: WriteAheadLog | None) -> None:
        if not self._report_if_lost(log):
            self.findings.warning(path, None, "there is no store", START)

    def _report_if_lost(self, log: WriteAheadLog | None) -> bool:
        """
        Report a missing or empty store as an error if `log` continues an earlier state,
        with which a member refuses to start.  Return whether that is so.
        """
        is_lost = log is not None and log.first_index() > 1
        if is_lost:
            what = "the store that belongs to the log is missing"
            self.findings.error(self._path, None, what, PARTS_REMEDY)
        return is_lost

    def _check_without_current_file(self, log: WriteAheadLog | None) -> None:
        path = f"{self._path}/CURRENT"
        engines = list(filter(ENGINE_NAME.fullmatch, os.listdir(self._path)))
        if engines in ([], ["engine-00000001"]):
            # The first start of the node may have been interrupted.
            self._report_no_store(path, log)
        else:
            self.findings.error(path, None, f"it is missing, but there is {engines}")

    def _check_manifests(self, path: str) -> None:
        for name in sorted(os.listdir(path)):
            if _MANIFEST.fullmatch(name):
                with open(f"{path}/{name}", "rb") as file:
                    offset = first_bad_record(file.read())
                if offset is not None:
                    self.findings.error(
                        f"{path}/{name}", offset, "a record with a wrong checksum"
                    )

    def _report_engine_error(self, path: str, error: EngineError) -> None:
        """Note an error of RocksDB, with the file and offset from its message."""
        why = str(error).partition("cannot go on (")[2].partition(").  Check")[0]
        block, table = _BLOCK.search(str(error)), _TABLE.search(str(error))
        if block is not None:
            self.findings.error(block[1], int(block[2]), why)
        elif table is not None:
            self.findings.error(table[1], None, why)
        elif not any(one.path.startswith(path) for one in self.findings.found):
            self.findings.error(path, None, why or str(error))

    # Single records.

    def _check_pairs(self, engine: RocksReader) -> bool:
        """Check every record of the engine; return whether all could be read."""
        beside = Beside(engine.get, _newest_revision(engine))
        digest = ContentDigest()
        batch: list[Pair] = []
        size = 0
        try:
            for pair in engine.scan(b"", b"\xff"):
                self._check_pair(beside, *pair)
                batch.append(pair)
                size += len(pair[0]) + len(pair[1])
                if len(batch) == SOME_PAIRS or size >= SOME_BYTES:
                    self._hash(digest, batch)
                    batch, size = [], 0
        except EngineError as error:
            self._report_engine_error(engine.path, error)
            return False
        self._hash(digest, batch)
        self.digest = digest.text()
        for fault, (count, first) in self._faults.items():
            name = fault.prefix.decode("latin-1")
            what = f"{count} pairs of kind {name!r} are invalid; the first: {first}"
            note = self.findings.error if fault.is_error else self.findings.warning
            note(engine.path, None, what, fault.remedy)
        return True

    def _hash(self, digest: ContentDigest, batch: list[Pair]) -> None:
        digest.add(batch)
        self.read(sum(len(key) + len(value) for key, value in batch))

    def _check_pair(self, beside: Beside, key: bytes, value: bytes) -> None:
        prefix = key[:1]
        try:
            kind = kind_of(key)
            prefix = kind.prefix
            self._counts_by_kind[prefix] += 1
            kind.check(kind.decode(key[len(prefix) :], value), beside)
            return
        except StoreFormatError:
            return  # `_check_state` reports it
        except WrongPair as error:
            fault, what = _Fault(prefix, error.remedy, error.is_error), str(error)
        except (struct.error, ValueError) as error:
            fault, what = _Fault(prefix, REPLACE), str(error)
        count, first = self._faults.get(fault, (0, what))
        self._faults[fault] = count + 1, first

    # Consistency between records, and between log and store.

    def _check_state(self, engine: RocksReader, log: WriteAheadLog | None) -> None:
        try:
            store = Store.open(OneEngine(engine, self._path))
        except StoreFormatError as error:
            self.findings.error(engine.path, None, str(error), LATER)
            return
        except (struct.error, ValueError) as error:
            self.findings.error(engine.path, None, f"its state is invalid: {error}")
            return
        for what in _contradictions(store):
            self.findings.error(engine.path, None, what)
        if self._counts_by_kind[OUTCOMES.prefix] != self._counts_by_kind[TOKENS.prefix]:
            what = "the numbers of outcomes and of idempotency keys differ"
            self.findings.error(engine.path, None, what)
        if not store.applied_index:
            self._report_if_lost(log)
        elif log is not None:
            self._check_against_log(log, store)

    def _check_against_log(self, log: WriteAheadLog, store: Store) -> None:
        if log.identity is None:
            what = "the log that belongs to the store is missing"
            self.findings.error(self.directory, None, what, PARTS_REMEDY)
            return
        applied, first, last = store.applied_index, log.first_index(), log.last_index()
        if applied + 1 < first:
            self.findings.error(
                self.directory,
                None,
                f"entries are missing: the store ends at index {applied}, the log"
                f" begins at {first}",
            )
        elif not continues(log, store) and not may_be_ahead(log, store):
            self.findings.error(
                self.directory,
                None,
                f"the store holds entry {applied} of term {store.applied_term}, but the"
                f" log, which ends at {last}, does not: the log is an older copy, or"
                " belongs to another store",
                PARTS_REMEDY,
            )
        elif not continues(log, store):
            self.findings.warning(
                self.directory,
                None,
                f"the store is at index {applied}, but the log ends at {last}: a"
                " snapshot was installed",
                "nothing: the next start begins a new log after the store's index",
            )
        self._check_identity(log.identity, log.directory, store)

    def _check_identity(
        self, own: WalIdentity, log_directory: str, store: Store
    ) -> None:
        instance = InstanceFile(ReadOnlyFileSystem(), self._path)
        try:
            instance.check(own.instance_id, log_directory)
        except PartsDiffer as error:
            self.findings.error(instance.path, None, error.what, PARTS_REMEDY)
        if own.cluster_id not in (0, store.cluster_id):
            self.findings.error(
                self.directory,
                None,
                f"the log belongs to cluster {own.cluster_id:016x}, the store to"
                f" {store.cluster_id:016x}",
                "use the log and the store of the same member",
            )
        member = store.members.get(own.node_id)
        if own.diverged:
            what = "the data of this member diverged from the other members"
            self.findings.error(self.directory, None, what)
        if own.has_conflict:
            self.findings.warning(
                self.directory,
                None,
                "other members have contradicted entries that are committed here, so no"
                " member starts on this directory",
                "keep it until you have saved its keys (kvdbctl export --from)",
            )
        if own.removed or own.node_id in store.removed:
            self.findings.warning(
                self.directory,
                None,
                f"member {own.node_id} was removed from the cluster",
                "to add it again, run kvdbctl member add, and use an empty data"
                " directory",
            )
        elif member is None:
            self.findings.warning(
                self.directory,
                None,
                f"member {own.node_id} is not in its own list of members",
                "nothing, if it is joining: it will receive the list from the leader",
            )
        elif member.instance_id not in (0, own.instance_id):
            self.findings.error(
                self.directory,
                None,
                f"member {own.node_id} is registered with another data directory",
                "start it with that one, or replace it (kvdbctl member replace"
                f" {own.node_id})",
            )


def _newest_revision(engine: RocksReader) -> int:
    # A store that fails to open would close the engine, whose records are checked next.
    try:
        state = engine.get(STATE_KEY)
        return 0 if state is None else decode_state(state)[4]
    except (EngineError, StoreFormatError, struct.error, ValueError):
        return 2**64  # the error is reported elsewhere


def _contradictions(store: Store) -> Iterator[str]:
    conf = store.conf_state
    known = {*conf.voters, *conf.learners, *conf.voters_outgoing, *conf.learners_next}
    if known != set(store.members):
        yield (
            f"voters and learners are {sorted(known)}, but members"
            f" {sorted(store.members)}"
        )
    replicas = {member.id for member in store.members.values() if member.replica}
    if voting := replicas - set(conf.learners):
        yield f"{sorted(voting)} are replicas, but no learners"
    if replicas and store.known_version < REPLICAS_VERSION:
        yield f"there are replicas in a store of format {store.format_version}"
    if known & store.removed:
        yield f"{sorted(known & store.removed)} are both members and removed"
    if store.applied_index and not conf.voters:
        yield "there is no voter"
    if store.compacted_revision > store.revision:
        yield "history is compacted beyond the newest revision"


def first_bad_record(manifest: bytes) -> int | None:
    """
    The offset of the first bad record in a RocksDB manifest; None if there is none.

    A manifest has the format of RocksDB's log files: blocks of 32 KiB, and records that
    never cross the end of a block.  A record is a masked CRC-32C of type and data
    (4 bytes, little-endian), the length (2), the type (1), and the data.
    """
    offset, size = 0, len(manifest)
    while offset < size:
        left = _BLOCK_BYTES - offset % _BLOCK_BYTES
        if left < _RECORD_HEAD.size:
            offset += left
            continue
        if offset + _RECORD_HEAD.size > size:
            return offset
        masked, length, kind = _RECORD_HEAD.unpack_from(manifest, offset)
        if not masked and not length and not kind:
            offset += left  # padding
            continue
        end = offset + _RECORD_HEAD.size + length
        rotated = (masked - _CRC_DELTA) & 0xFFFFFFFF
        checksum = (rotated >> 17 | rotated << 15) & 0xFFFFFFFF
        covered = manifest[offset + _RECORD_HEAD.size - 1 : end]
        if end > size or length + _RECORD_HEAD.size > left:
            return offset
        if crc32c(covered) != checksum:
            return offset
        offset = end
    return None
