"""
Creates the members of a new cluster from a snapshot or a data directory of etcd.

::

    files      checks the length and the checksum of the database
    keys       copies the keys and their history
    accounts   reads the users and roles
    wal, lag   check that a data directory's log has no changes beyond the database

Rules:

* the new store and the cluster's id depend only on the data and on the `NewCluster`,
  and not on the layout of the file;
* without a step, the revision continues, and clients can resume their watches;
* nothing is left out because of a limit: the result says which limits must be raised;
* etcd's members, its alarms and the data of its v2 API are not copied.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from attrs import define, field

from kvdb.common.api_limits import MAX_REVISION, MAX_TTL
from kvdb.common.scratch_directory import scratch_directory
from kvdb.core.backup.file_format import EtcdBackup
from kvdb.core.backup.member_notes import FROM_ETCD
from kvdb.core.bolt.reader import BadBoltFile, BoltReader
from kvdb.core.bolt.records import (
    ALARMS_BUCKET,
    COMPACTED_NAMES,
    CONSISTENT_INDEX,
    KEYS,
    LEASES,
    MEMBERS_BUCKET,
    META_BUCKET,
    REVISION,
    Message,
    decode_etcd_lease,
)
from kvdb.core.store.access.accounts import AccountTable
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.engine.base import Engine, Engines, Pair
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.history import History
from kvdb.core.store.layout import CLOCK_KEY, LEASE_PREFIX, STATE_KEY
from kvdb.core.store.leases import MAX_CLOCK_STEP_MS, Lease, attachment, encode_lease
from kvdb.core.store.releases import FOUNDING_FORMAT
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX, encode_state
from kvdb.tools.offline.backups.archive import ContentDigest, is_key
from kvdb.tools.offline.directory import OfflineDisk, Progress, new_directory, write_log
from kvdb.tools.offline.etcd.accounts import read_accounts
from kvdb.tools.offline.etcd.files import check_file, find_log, seekable_file
from kvdb.tools.offline.etcd.keys import REPLAYED_CHANGES, KeyReplay, write_bounded
from kvdb.tools.offline.etcd.lag import LagCheck
from kvdb.tools.offline.etcd.wal import BadEtcdLog, requests_after
from kvdb.tools.offline.restore import NewCluster, moved_on
from kvdb.tools.offline.sources import Source

NOSPACE: Final = "NOSPACE"
CORRUPT: Final = "CORRUPT"

_ALARM_NAMES: Final = {1: NOSPACE, 2: CORRUPT}
_U64: Final = struct.Struct(">Q")
_LENGTHS: Final = struct.Struct(">II")

_SNAPSHOT_REMEDY: Final = (
    "copy it again, or take a new one with `etcdctl snapshot save`"
)
_DIRECTORY_REMEDY: Final = (
    "use another member's data directory, or a snapshot from `etcdctl snapshot save`"
)


@define(slots=True, kw_only=True)
class EtcdContents:
    """
    A summary of the data in a snapshot or data directory of etcd.

    @ivar compacted: the compacted revision; 0 if etcd never compacted.
    @ivar history_bytes: the size of the history that was copied.
    @ivar largest: the most keys that one revision of that history changes, and that
        revision.
    @ivar digest: the `ContentDigest` of the keys.
    @ivar origin: a SHA-256 of everything that was copied.
    @ivar longest_key, longest_value: the greatest lengths among the current keys.
    @ivar longest_pair: the greatest length of a current key together with its value.
    @ivar orphans: the number of keys whose lease does not exist.
    @ivar locked_out: the users whose password cannot be checked.
    @ivar alarms: the names of etcd's active alarms.
    @ivar members: the number of members of the etcd cluster.
    """

    revision: int = 0
    compacted: int = 0
    history_bytes: int = 0
    largest: tuple[int, int] = (0, 0)
    keys: int = 0
    leases: int = 0
    digest: str = ""
    origin: str = ""
    longest_key: int = 0
    longest_value: int = 0
    longest_pair: int = 0
    orphans: int = 0
    accounts: AccountTable = field(factory=AccountTable)
    locked_out: Sequence[str] = ()
    alarms: frozenset[str] = frozenset()
    members: int = 0


def data_warnings(contents: EtcdContents, is_directory: bool) -> Iterator[str]:
    """Yield the reasons why the keys of an intact etcd source may still be wrong."""
    if is_directory and contents.members > 1:
        yield (
            f"this is the data of one of {contents.members} members of etcd.  It lacks"
            " any writes that the others accepted after this member had stopped"
        )
    if CORRUPT in contents.alarms:
        yield (
            "WARNING: etcd had the alarm CORRUPT: its members disagreed about the data,"
            " and this copy may be the wrong one"
        )


@define(slots=True)
class RestoredFromEtcd:
    """
    The result of a restore from etcd.

    @ivar revision: the initial revision of the new cluster.
    @ivar was_locked: see `kvdb.tools.offline.restore.Restored`.
    """

    cluster_id: int
    revision: int
    contents: EtcdContents
    was_locked: bool
    has_authentication: bool


def restore_etcd(
    disk: OfflineDisk,
    source: Source,
    directory: str,
    node_id: int,
    cluster: NewCluster,
    progress: Progress,
    *,
    skip_hash_check: bool = False,
) -> RestoredFromEtcd:
    """
    Create the data directory of member `node_id` from a snapshot or a data directory of
    etcd.  A `cluster.revision_step` of 0 is a move, which keeps revisions and history.

    @param skip_hash_check: accept a database that has neither a checksum nor a log.
    @raise EtcdBackup: the source is damaged or incomplete; nothing was created.
    @raise UnusableDirectory: the directory is not empty, or an option is invalid.
    """
    cluster.check_member(node_id)
    is_move = cluster.revision_step == 0
    copy = _Copy(
        source, progress, skip_hash_check, is_move, not cluster.without_accounts
    )
    with (
        new_directory(disk.filesystem, directory) as made,
        copy.store_in(disk.engines(f"{made}/store"), made) as store,
    ):
        cluster_id = cluster.cluster_id(copy.contents.origin, store.revision)
        revision = store.revision
        if not is_move:
            revision = moved_on(revision, cluster.revision_step)
        was_locked = store.begin_anew(
            cluster_id, cluster.founders(), revision, keeps_history=is_move
        )
        # With an origin, the first leader would advance the revision.
        write_log(disk, made, node_id, store, None if is_move else FROM_ETCD)
    return RestoredFromEtcd(
        cluster_id, revision, copy.contents, was_locked, store.accounts.state.is_enabled
    )


def verify_etcd(
    disk: OfflineDisk,
    source: Source,
    progress: Progress,
    *,
    skip_hash_check: bool = False,
) -> EtcdContents:
    """
    Check a snapshot or a data directory of etcd by restoring it into a temporary
    directory, and return its summary.

    @raise EtcdBackup: the source is damaged or incomplete.
    """
    with etcd_store(disk, source, progress, skip_hash_check) as (_, contents):
        return contents


@contextmanager
def etcd_store(
    disk: OfflineDisk, source: Source, progress: Progress, skip_hash_check: bool
) -> Iterator[tuple[Store, EtcdContents]]:
    """
    Yield a temporary store with the data of an etcd source, and its summary.

    @raise EtcdBackup: the source is damaged or incomplete.
    """
    copy = _Copy(source, progress, skip_hash_check, True, True)
    with (
        scratch_directory() as scratch,
        copy.store_in(disk.engines(f"{scratch}/store"), scratch) as store,
    ):
        yield store, copy.contents


@define(slots=True, eq=False)
class _Copy:
    """
    One copy of etcd's data into a new store.  Of the progress, which is reported in
    bytes of the file, a fifth is for the checksum and a fifth for the final scan.
    """

    _source: Source
    _progress: Progress
    _skip_hash_check: bool
    _with_history: bool
    _with_accounts: bool
    contents: EtcdContents = field(factory=EtcdContents)

    @contextmanager
    def store_in(self, engines: Engines, scratch: str) -> Iterator[Store]:
        """
        Copy the data into `engines`, and yield the store, which has no members yet.

        @param scratch: a directory for a temporary copy of a pipe.
        """
        source = self._source
        try:
            with seekable_file(source, scratch) as file:
                reader = BoltReader.open(file)
                is_intact = check_file(file, reader, lambda n: self._progress(n // 5))
                log = find_log(source, is_intact, self._skip_hash_check)
                meta = dict(reader.pairs(META_BUCKET))
                engine = engines.open()
                try:
                    self._fill(engine, reader, _compacted_revision(meta), is_intact)
                finally:
                    engine.close()
        except (BadBoltFile, ValueError, struct.error) as error:
            remedy = _SNAPSHOT_REMEDY if source.member is None else _DIRECTORY_REMEDY
            raise EtcdBackup(
                f"{source.name}: {error}.  What to do: {remedy}"
            ) from error
        store = Store.open(engines)
        try:
            if log is not None:
                applied = int.from_bytes(meta.get(CONSISTENT_INDEX, b""), "big")
                self._check_log(store, log, applied)
            yield store
        finally:
            store.close()

    def _fill(
        self, engine: Engine, reader: BoltReader, compacted: int, is_intact: bool
    ) -> None:
        contents, batch = self.contents, WriteBatch(engine)
        contents.compacted = compacted
        contents.members = sum(1 for _ in reader.pairs(MEMBERS_BUCKET))
        alarms = (
            Message.decode(name).number(2) for name, _ in reader.pairs(ALARMS_BUCKET)
        )
        contents.alarms = frozenset(_ALARM_NAMES.get(one, str(one)) for one in alarms)
        contents.accounts, contents.locked_out = read_accounts(reader)
        if self._with_accounts:
            batch.changes.update(contents.accounts.records())
        contents.leases = _copy_leases(reader, batch)
        kept_from = compacted if self._with_history else MAX_REVISION
        replay = KeyReplay.into(engine, kept_from, is_strict=not is_intact)
        replay.run(self._with_progress(reader))
        # The latest changes may have been deletions that compaction has removed.
        contents.revision = revision = max(replay.revision, compacted)
        if revision > MAX_REVISION:
            raise ValueError(f"revision {revision} is out of range")
        history = replay.history if self._with_history else History(revision, revision)
        contents.history_bytes, contents.largest = history.written, replay.largest
        batch.changes[STATE_KEY] = encode_state(
            *(FOUNDING_FORMAT, 0, 0, 0, revision),
            *(history.compacted, history.swept, 0, 0, history.written),
        )
        write_bounded(batch)
        self._attach_and_summarize(batch, reader.bytes_read)

    def _with_progress(self, reader: BoltReader) -> Iterator[Pair]:
        size = reader.pages * reader.page_bytes
        reported = 0
        for pair in reader.pairs(KEYS):
            yield pair
            if reader.bytes_read - reported >= 1 << 20:
                reported = reader.bytes_read
                self._progress((size + 3 * reported) // 5)

    def _attach_and_summarize(self, batch: WriteBatch, expected_bytes: int) -> None:
        """Attach the current keys to their leases, and compute the digests."""
        contents, engine, size = self.contents, batch.engine, self._source.size
        digest, origin, done = ContentDigest(), hashlib.sha256(), 0
        view = engine.open_view()
        try:
            for pairs in _in_groups(view.scan(b"", b"\xff")):
                data = b"".join(
                    [_LENGTHS.pack(len(k), len(v)) + k + v for k, v in pairs]
                )
                origin.update(data)
                digest.add(pairs)
                self._note_keys(batch, list(filter(is_key, pairs)))
                write_bounded(batch)
                done = min(done + len(data), expected_bytes)
                self._progress((4 * size + size * done // expected_bytes) // 5)
        finally:
            view.close()
        contents.keys, contents.digest = digest.keys, digest.text()
        contents.origin = origin.hexdigest()

    def _note_keys(self, batch: WriteBatch, pairs: Sequence[Pair]) -> None:
        """Note the lengths of some current keys, and attach them to their leases."""
        if not pairs:
            return
        contents = self.contents
        key = max([len(name) for name, _ in pairs]) - 1
        value = max([len(record) for _, record in pairs]) - RECORD.size
        both = max([len(name) + len(record) for name, record in pairs])
        contents.longest_key = max(contents.longest_key, key)
        contents.longest_value = max(contents.longest_value, value)
        contents.longest_pair = max(contents.longest_pair, both - 1 - RECORD.size)
        for name, record in pairs:
            if lease := RECORD.unpack_from(record)[3]:
                # etcd keeps a key whose lease is missing, and never expires it.
                if batch.read(LEASE_PREFIX + _U64.pack(lease)) is None:
                    contents.orphans += 1
                else:
                    batch.changes[attachment(lease, name[1:])] = b""

    def _check_log(self, store: Store, directory: str, applied: int) -> None:
        """
        Check that etcd's log has no changes beyond `applied`, its database's index.
        """
        name, contents = self._source.name, self.contents
        try:
            requests = requests_after(directory, applied)
        except (BadEtcdLog, ValueError) as error:
            raise EtcdBackup(
                f"{name}: etcd's log cannot be read: {error}.  What to do:"
                f" {_DIRECTORY_REMEDY}"
            ) from error
        check = LagCheck(store, contents.accounts, NOSPACE in contents.alarms)
        if requests is None or check.finds_change(requests):
            raise EtcdBackup(
                f"{name}: etcd's log has writes after index {applied} that its database"
                " lacks, as after a crash.  What to do: start etcd once and stop it"
                " cleanly, with SIGTERM, or use a snapshot from `etcdctl snapshot"
                " save`"
            )


def _in_groups(pairs: Iterator[Pair]) -> Iterator[list[Pair]]:
    """Yield engine records in groups of a bounded number and size."""
    group: list[Pair] = []
    size = 0
    for pair in pairs:
        group.append(pair)
        size += len(pair[0]) + len(pair[1])
        if size >= 1 << 20 or len(group) >= REPLAYED_CHANGES:
            yield group
            group, size = [], 0
    yield group


def _compacted_revision(meta: dict[bytes, bytes]) -> int:
    """The revision of etcd's last compaction, finished or not; 0 if there was none."""
    found = [REVISION.unpack(meta[name])[0] for name in COMPACTED_NAMES if name in meta]
    return max(found, default=0)


def _copy_leases(reader: BoltReader, batch: WriteBatch) -> int:
    """
    Copy etcd's leases, and return their number.

    As after a restart of etcd, a lease gets its full time to live, or the remaining
    time that etcd has checkpointed.  The latter is expressed as a renewal in the past
    of the lease clock (`LeaseTable.ms_since_renewal`).
    """
    clock_ms = max((age for _, _, age in _leases(reader)), default=0)
    if clock_ms:
        batch.changes[CLOCK_KEY] = _U64.pack(clock_ms)
    count = 0
    for count, (lease_id, ttl, age_ms) in enumerate(_leases(reader), 1):
        lease = Lease(lease_id, ttl, clock_ms - age_ms, BOOTSTRAP_INDEX)
        batch.changes[LEASE_PREFIX + _U64.pack(lease_id)] = encode_lease(lease)
        if count % REPLAYED_CHANGES == 0:
            write_bounded(batch)
    return count


def _leases(reader: BoltReader) -> Iterator[tuple[int, int, int]]:
    """Yield each lease's id, TTL, and age in milliseconds of the lease clock."""
    for name, data in reader.pairs(LEASES):
        lease_id, ttl, remaining = decode_etcd_lease(data)
        if not lease_id or name != _U64.pack(lease_id) or not 0 < ttl <= MAX_TTL:
            raise ValueError(f"lease {name[:8].hex()} is damaged")
        is_aged = 0 < remaining < ttl
        age_ms = (ttl - remaining) * 1000 + MAX_CLOCK_STEP_MS if is_aged else 0
        yield lease_id, ttl, age_ms
