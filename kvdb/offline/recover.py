"""
Creates a new cluster from the data of one member, after a majority was lost for good.

The remaining entries of the member's log are applied to its store, in memory, and the
result becomes a new cluster with a single member, as with a restored backup.

Rules:

* the member's own directory is not changed;
* possible losses are reported before anything is done: writes that other members
  acknowledged, but this one never received;
* entries that this member does not know to be committed are kept by default, because
  most of them were committed and acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from attrs import frozen

from kvdb.node.storage.replica import continues, may_be_ahead
from kvdb.offline.backups.archive import ContentDigest
from kvdb.offline.committed import READ_BYTES, apply_until, committed_index
from kvdb.offline.directory import (
    LockedDirectory,
    OfflineDisk,
    Progress,
    UnusableDirectory,
    locked,
    new_directory,
    read_log,
    read_store,
    write_log,
)
from kvdb.offline.files import ReadOnlyFileSystem
from kvdb.offline.restore import moved_on, write_pairs
from kvdb.raft.confchange import as_v2, decode_conf_change
from kvdb.raft.messages import EntryType
from kvdb.store.codecs.command_codec import decode_command, split_commands
from kvdb.store.commands import REVISION_STEP, Member
from kvdb.store.engine.base import Pair
from kvdb.store.pair_kinds import RECORDS, all_taken_over
from kvdb.store.store import Store
from kvdb.wal.instance import InstanceFile
from kvdb.wal.log import WalIdentity, WriteAheadLog
from kvdb.wal.segment import TornEnd
from kvdb.wal.unsynced import LOST, UnsyncedMarker

WRITE_PAIRS: Final = 1000
"""The most engine records that a recovery writes in one batch."""

RECOVER_WRITE_BYTES: Final = 1 << 20
"""The size at which a recovery ends a batch of engine records and writes it."""


@frozen(slots=True)
class Survey:
    """
    The state of the surviving member.  `revision`, `members` and `role` include all
    entries that are known to be committed.

    @ivar identity: the identity of the member.
    @ivar term: the newest term that it knows.
    @ivar applied: the last entry in its store on the disk.
    @ivar committed: the last entry that it knows to be committed.
    @ivar last: the last entry of its log, with term `last_term`.
    @ivar voters: the peer URLs of the voters among `members`.
    @ivar uncertain_changes: membership changes in entries that may not be committed.
    @ivar role: its last known role in the cluster.
    @ivar newest_ms: when its newest write was proposed, in ms since 1970; None if
        unknown.
    @ivar lacks_log: whether the store has entries that are missing in the log, although
        no snapshot was installed.
    @ivar repaired: the torn end of its log, which a crash has left.
    @ivar power_was_lost: whether writes that it acknowledged before they were synced
        may be lost.
    """

    identity: WalIdentity
    term: int
    applied: int
    committed: int
    last: int
    last_term: int
    revision: int
    members: tuple[Member, ...]
    voters: tuple[str, ...]
    uncertain_changes: tuple[str, ...]
    role: str
    newest_ms: int | None
    lacks_log: bool
    repaired: TornEnd | None
    power_was_lost: bool

    @property
    def is_damaged(self) -> bool:
        """Whether the files are in a state from which the member cannot start."""
        return self.lacks_log

    @property
    def uncertain(self) -> int:
        """The number of the survivor's log entries that may or may not be committed."""
        return self.last - self.committed

    def warnings(self) -> Iterator[str]:
        """
        Yield a sentence for each way in which a recovery from this member will or may
        lose data.
        """
        others = [one.id for one in self.members if one.id != self.identity.node_id]
        if others:
            yield (
                f"the other members {others} are discarded: writes that they"
                " acknowledged and this member never received are lost, and their"
                " number is unknown"
            )
        if self.term > self.last_term:
            yield (
                f"a leader may have been elected in term {self.term}, after the last"
                f" entry here (term {self.last_term}): writes that it accepted are lost"
            )
        if self.uncertain:
            yield (
                f"{self.uncertain} entries, {self.committed + 1} to {self.last}, may or"
                " may not have been committed: they are kept, unless"
                " --discard-uncommitted is given, which also discards committed ones"
            )
        if self.uncertain_changes:
            yield (
                "entries that may not be committed change the membership"
                f" ({'; '.join(self.uncertain_changes)}): all other members are"
                " discarded in any case"
            )
        if self.role == "learner":
            yield "the member was a learner, and may be far behind the voters"
        elif self.role == "no member" or self.identity.removed:
            yield "the member was removed from the cluster: its data ends at that time"
        if self.identity.diverged:
            yield "the data of this member diverged from the other members"
        if self.power_was_lost:
            yield (f"{LOST}: if another member survived, it may have more")
        if self.lacks_log:
            yield (
                "its store has entries that are missing in its log: the log is an older"
                " copy, and entries after those in the store are lost"
            )
        if self.repaired is not None:
            yield f"the end of its log is incomplete, and is ignored: {self.repaired}"


@frozen(slots=True)
class Recovered:
    """
    The result of a recovery: the id, revision and contents of the new cluster.

    @ivar applied: the number of log entries that were applied to the store.
    @ivar digest: the SHA-256 of all keys with their values and revisions.
    @ivar was_locked: whether the recovery has turned authentication off, because it was
        enabled without a user `root`.
    """

    cluster_id: int
    revision: int
    applied: int
    keys: int
    digest: str
    was_locked: bool


@frozen(slots=True, eq=False)
class Survivor:
    """
    The open log and store of the member that a cluster is recovered from.  Its
    directory stays locked, so that `survey` remains true until the recovery is done.
    """

    survey: Survey
    kept: LockedDirectory
    log: WriteAheadLog
    store: Store


@contextmanager
def opened(directory: str, boot_id: str) -> Iterator[Survivor]:
    """
    Lock and open the data directory of a surviving member, and survey its state.

    @param boot_id: the id of the machine's current boot.
    @raise CorruptLog, EngineError: the directory cannot be read.
    @raise DirectoryInUse: the member is running.
    @raise PartsDiffer: its store belongs to another log.
    @raise UnusableDirectory: the directory has no data of a member.
    """
    with (
        locked(directory) as kept,
        read_log(directory) as log,
        read_store(directory) as store,
    ):
        mark = UnsyncedMarker(ReadOnlyFileSystem(), f"{directory}/log", boot_id)
        identity = _identity(directory, log)
        instance = InstanceFile(ReadOnlyFileSystem(), f"{directory}/store")
        instance.check(identity.instance_id, log.directory)
        found = _survey(log, store, identity, power_was_lost=mark.is_of_before())
        yield Survivor(found, kept, log, store)


def _identity(directory: str, log: WriteAheadLog) -> WalIdentity:
    if log.identity is None:
        raise UnusableDirectory(
            f"{directory} has no identity: no member was ever started with it"
        )
    return log.identity


def _survey(
    log: WriteAheadLog, store: Store, identity: WalIdentity, *, power_was_lost: bool
) -> Survey:
    if store.applied_index + 1 < log.first_index():
        raise UnusableDirectory(
            f"entries are missing: the log begins at index {log.first_index()}, the"
            f" store ends at {store.applied_index}; restore a backup"
        )
    applied, term = store.applied_index, log.hard_state.term
    # A store is ahead of its log after a snapshot, or if the log was lost.
    is_log = continues(log, store)
    last = log.last_index() if is_log else applied
    last_term = log.term(last) if is_log else store.applied_term
    committed = committed_index(log, store)
    apply_until(log, store, committed)
    node = identity.node_id
    own = store.members.get(node)
    voters = {*store.conf_state.voters, *store.conf_state.voters_outgoing}
    voter = node in store.conf_state.voters
    role = "no member" if own is None else "voter" if voter else "learner"
    return Survey(
        identity=identity,
        term=term,
        applied=applied,
        committed=committed,
        last=last,
        last_term=last_term,
        revision=store.revision,
        members=tuple(store.members.values()),
        voters=tuple(one.url for one in store.members.values() if one.id in voters),
        uncertain_changes=tuple(_membership_changes(log, committed + 1, last)),
        role=role,
        newest_ms=_newest_ms(log) if is_log else None,
        lacks_log=not is_log and not may_be_ahead(log, store),
        repaired=log.repaired,
        power_was_lost=power_was_lost,
    )


def _membership_changes(log: WriteAheadLog, first: int, last: int) -> Iterator[str]:
    """Describe each membership change in the log's entries from `first` to `last`."""
    while first <= last:
        entries = log.entries(first, last + 1, READ_BYTES)
        for entry in entries:
            if entry.type is not EntryType.NORMAL:
                change = as_v2(decode_conf_change(entry))
                for one in change.changes:
                    kind = one.type.name.lower().replace("_", " ")
                    yield f"entry {entry.index}: {kind} {one.node_id}"
        first += len(entries)


def _newest_ms(log: WriteAheadLog) -> int | None:
    """
    Return when the log's last command was proposed, in milliseconds since 1970; None if
    the log has no command.
    """
    for index in range(log.last_index(), log.first_index() - 1, -1):
        [entry] = log.entries(index, index + 1, READ_BYTES)
        if entry.type is EntryType.NORMAL and entry.data:
            envelope, _ = decode_command(split_commands(entry.data)[-1])
            return envelope.time_ms
    return None


def recover(
    disk: OfflineDisk,
    survivor: Survivor,
    target: str,
    node_id: int,
    url: str,
    progress: Progress,
    *,
    revision_step: int = REVISION_STEP,
    discard_uncommitted: bool = False,
    without_accounts: bool = False,
) -> Recovered:
    """
    Create the data directory `target` of member `node_id`, the only member of a new
    cluster, from the data of `survivor`.

    @param without_accounts: leave out all users and roles.
    @raise CorruptLog, EngineError: the data cannot be read.
    @raise DirectoryInUse: a member was started in the survivor's directory meanwhile.
    @raise UnusableDirectory: `target` is not empty.
    """
    found, log, source = survivor.survey, survivor.log, survivor.store
    until = found.committed if discard_uncommitted else found.last
    with new_directory(disk.filesystem, target) as made:
        apply_until(log, source, until)
        engines = disk.engines(f"{made}/store")
        engine = engines.open()
        try:
            size = 0
            for pairs in in_batches(all_taken_over(source.engine)):
                write_pairs(engine, pairs, without_accounts)
                size += sum(len(key) + len(value) for key, value in pairs)
                progress(size)
            engine.flush()
        finally:
            engine.close()
        store = Store.open(engines)
        try:
            revision = moved_on(store.revision, revision_step)
            cluster_id = int.from_bytes(disk.entropy(8), "big") | 1
            founder = Member(node_id, url)
            was_locked = store.begin_anew(cluster_id, [founder], revision)
            write_log(disk, made, node_id, store, source.cluster_id)
            digest = ContentDigest()
            for pairs in in_batches(RECORDS.scan(store.engine)):
                digest.add(pairs)
        finally:
            store.close()
        survivor.kept.check()
    applied = until - found.applied
    return Recovered(
        cluster_id, revision, applied, digest.keys, digest.text(), was_locked
    )


def in_batches(pairs: Iterator[Pair]) -> Iterator[list[Pair]]:
    """Group engine records into batches of bounded number and size."""
    batch: list[Pair] = []
    size = 0
    for key, value in pairs:
        batch.append((key, value))
        size += len(key) + len(value)
        if len(batch) == WRITE_PAIRS or size >= RECOVER_WRITE_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
