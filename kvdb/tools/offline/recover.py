"""
Creates a new cluster from the data of one member, after a majority was lost for good.

The remaining entries of the member's log are applied to its store, in memory, and the
result becomes a new cluster with a single member, as with a restored backup.

Rules:

* the member's own directory is not changed;
* possible losses are reported before anything is done: writes that other members
  acknowledged, but this one never received;
* entries that this member does not know to be committed are kept by default, because
  most of them were committed and acknowledged;
* the member may be damaged (`kvdb.tools.offline.remains`), but the keys in bad blocks
  are given up only on request;
* damage never opens a cluster that is known to have had access control.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from attrs import frozen

from kvdb.common.key_range import KeyRange
from kvdb.core.raft.confchange import as_v2, decode_conf_change
from kvdb.core.raft.messages import NO_NODE, EntryType
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.accounts import ROOT
from kvdb.core.store.codecs.command_codec import decode_command, split_commands
from kvdb.core.store.commands import Member
from kvdb.core.store.engine.base import EngineError, Pair
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import STATE_KEY
from kvdb.core.store.pair_kinds import (
    ACCOUNTS,
    MEMBERS,
    OUTCOMES,
    RECORDS,
    all_taken_over,
    kind_of,
)
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import decode_state, encode_state
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.core.wal.segment import TornEnd
from kvdb.core.wal.unsynced import LOST, UnsyncedMarker
from kvdb.tools.offline.backups.archive import ContentDigest
from kvdb.tools.offline.committed import READ_BYTES, apply_until
from kvdb.tools.offline.directory import (
    OfflineDisk,
    Progress,
    UnusableDirectory,
    new_directory,
    write_log,
)
from kvdb.tools.offline.files import ReadOnlyFileSystem
from kvdb.tools.offline.remains import Remains, describe_range, read_remains
from kvdb.tools.offline.restore import moved_on, write_pairs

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
    @ivar damage: a sentence for each damaged part, and for each loss that follows.
    @ivar lost_keys: the ranges of keys in bad blocks of the store.
    @ivar notes: a sentence for each reason why damage has cost nothing.
    @ivar instances: the peer URL and instance id of each member whose id it knows.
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
    damage: tuple[str, ...] = ()
    lost_keys: tuple[KeyRange, ...] = ()
    instances: tuple[tuple[str, int], ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def is_damaged(self) -> bool:
        """Whether the files are in a state from which the member cannot run."""
        own = self.identity
        is_excluded = own.removed or own.diverged or own.has_conflict
        return bool(self.damage) or self.lacks_log or self.power_was_lost or is_excluded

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
        yield from self.own_losses()

    def own_losses(self) -> Iterator[str]:
        """Yield those of the `warnings` that concern the member's own data."""
        yield from self.damage
        for keys in self.lost_keys:
            yield f"{describe_range(keys)} are lost"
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
    @ivar warnings: what the recovery has done about access control, after damage.
    """

    cluster_id: int
    revision: int
    applied: int
    keys: int
    digest: str
    was_locked: bool
    warnings: tuple[str, ...] = ()


@frozen(slots=True, eq=False)
class Survivor:
    """
    The open log and store of the member that a cluster is recovered from.  Its
    directory stays locked, so that `survey` remains true until the recovery is done.
    """

    survey: Survey
    remains: Remains


@contextmanager
def opened(
    directory: str, boot_id: str, *, skip_damaged: bool = False
) -> Iterator[Survivor]:
    """
    Lock and open the data directory of a surviving member, and survey its state.

    @param boot_id: the id of the machine's current boot.
    @param skip_damaged: give up the records in bad blocks of the store.
    @raise DirectoryInUse: the member is running.
    @raise EngineError: the store cannot be read, or only with `skip_damaged`.
    @raise PartsDiffer: its store belongs to another log.
    @raise UnusableDirectory: the directory has no data of a member.
    """
    with read_remains(directory) as remains:
        if remains.has_lost_records and not skip_damaged:
            lost = [*remains.damage, *map(describe_range, remains.lost_keys[:1])]
            more = ", and more" if len(remains.lost_keys) > 1 else ""
            raise EngineError(
                f"{'; '.join(lost)}{more}.  To save all other keys, use kvdbctl recover"
                " --skip-damaged"
            )
        mark = UnsyncedMarker(ReadOnlyFileSystem(), f"{directory}/log", boot_id)
        yield Survivor(_survey(remains, power_was_lost=mark.is_of_before()), remains)


def _survey(remains: Remains, *, power_was_lost: bool) -> Survey:
    log, store, last = remains.log, remains.store, remains.last
    applied, committed = store.applied_index, remains.committed
    last_term = log.term(last) if last > applied else store.applied_term
    has_last = log.first_index() <= last <= log.last_index()
    apply_until(log, store, committed)
    node = remains.identity.node_id
    voters = {*store.conf_state.voters, *store.conf_state.voters_outgoing}
    if node in store.conf_state.voters:
        role = "voter"
    elif node in store.members:
        role = "learner"
    else:
        is_unknown = node == NO_NODE or MEMBERS in remains.lost_kinds
        role = "unknown" if is_unknown else "no member"
    return Survey(
        identity=remains.identity,
        term=log.hard_state.term,
        applied=applied,
        committed=committed,
        last=last,
        last_term=last_term,
        revision=store.revision,
        members=tuple(store.members.values()),
        voters=tuple(one.url for one in store.members.values() if one.id in voters),
        uncertain_changes=tuple(_membership_changes(log, committed + 1, last)),
        role=role,
        newest_ms=_newest_ms(log, last)
        if has_last and log.term(last) == last_term
        else None,
        lacks_log=remains.lacks_log,
        repaired=log.repaired,
        power_was_lost=power_was_lost,
        damage=(*remains.damage, *_consequences(remains)),
        lost_keys=tuple(remains.lost_keys),
        instances=tuple(known_instances(log, store)),
        notes=tuple(remains.notes),
    )


def known_instances(log: WriteAheadLog, store: Store) -> Iterator[tuple[str, int]]:
    """Yield each member's peer URL and instance id, if that was recorded or seen."""
    for member in store.members.values():
        if member.instance_id:
            yield member.url, member.instance_id
        elif met := log.peer_starts.get(member.id):
            yield member.url, met.instance_id


def _consequences(remains: Remains) -> Iterator[str]:
    """Describe what the losses mean for clients, apart from missing keys."""
    if remains.last_account_change:
        yield (
            "the lost entries changed users or roles: removed users, permissions and"
            " passwords may be valid again, so check them before clients connect"
        )
    if any(kind.name == "lease" for kind in remains.lost_kinds):
        yield "keys whose lease is lost never expire: kvdbctl fsck finds them"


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


def _newest_ms(log: WriteAheadLog, last: int) -> int | None:
    """
    Return when the last command up to the entry `last` was proposed, in milliseconds
    since 1970; None if the log has no command.
    """
    for index in range(last, log.first_index() - 1, -1):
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
    revision_step: int | None = None,
    discard_uncommitted: bool = False,
    without_accounts: bool = False,
) -> Recovered:
    """
    Create the data directory `target` of member `node_id`, the only member of a new
    cluster, from the data of `survivor`.

    @param revision_step: see `kvdb.tools.offline.restore.NewCluster`.
    @param without_accounts: leave out all users and roles.
    @raise CorruptLog, EngineError: the data cannot be read.
    @raise DirectoryInUse: a member was started in the survivor's directory meanwhile.
    @raise UnusableDirectory: `target` is not empty, or the users and roles are lost and
        `without_accounts` is false.
    """
    found, remains = survivor.survey, survivor.remains
    log, source = remains.log, remains.store
    until = found.committed if discard_uncommitted else found.last
    with new_directory(disk.filesystem, target) as made:
        apply_until(log, source, until)
        warnings = () if without_accounts else tuple(_keep_secured(remains))
        engines = disk.engines(f"{made}/store")
        engine = engines.open()
        try:
            size = 0
            for pairs in in_batches(_records_to_keep(remains)):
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
        remains.lock.check()
    applied = until - found.applied
    return Recovered(
        cluster_id, revision, applied, digest.keys, digest.text(), was_locked, warnings
    )


def _has_lost_accounts(remains: Remains) -> bool:
    return any(kind.owner == ACCOUNTS.owner for kind in remains.lost_kinds)


def _keep_secured(remains: Remains) -> Iterator[str]:
    """
    Enable access control in the rescued store if a lost entry may have done so, and
    yield the warnings about that.

    @raise UnusableDirectory: the cluster may have had access control, and the users and
        roles for it are lost.
    """
    accounts = remains.store.accounts
    is_enabled = accounts.state.is_enabled
    may_lack_change = remains.may_lack_entries and not is_enabled
    root = accounts.users.get(ROOT)
    if _has_lost_accounts(remains):
        is_lost = is_enabled or remains.may_lack_entries
    elif may_lack_change and root is not None and ROOT in root.roles:
        batch = WriteBatch(remains.store.engine)
        accounts.change(batch, ChangeAccounts(AccountChange.ENABLE))
        batch.write()
        yield (
            "a lost entry may have enabled users and roles, so they are enabled in the"
            " new cluster: if they were not, run kvdbctl auth disable as root"
        )
        return
    else:
        has_begun = remains.last_account_change or accounts.users
        is_lost = may_lack_change and bool(has_begun)
    if is_lost or ACCOUNTS in remains.lost_kinds:
        raise UnusableDirectory(
            "the cluster may have had users and roles, which are lost: the new one"
            " would be open to all who reach it.  To accept that, add"
            " --without-accounts, and start the new member with --initial-accounts or"
            " keep clients away"
        )
    if may_lack_change and remains.damage:
        yield (
            "what can be read has no users: if the lost entries set up access control,"
            " set it up again before clients connect"
        )


def _records_to_keep(remains: Remains) -> Iterator[Pair]:
    """
    Yield the records for the new cluster.  Accounts and the outcomes of requests refer
    to each other, so all are left out if some are lost.
    """
    owners = {kind.owner for kind in remains.lost_kinds}
    owners &= {ACCOUNTS.owner, OUTCOMES.owner}
    if any(kind.prefix == STATE_KEY for kind in remains.lost_kinds):
        owners.add(OUTCOMES.owner)  # the state has their numbers
    for key, value in all_taken_over(remains.store.engine):
        if key == STATE_KEY and OUTCOMES.owner in owners:
            *start, _first, _next, written = decode_state(value)
            yield key, encode_state(*start, 0, 0, written)
        elif not owners or kind_of(key).owner not in owners:
            yield key, value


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
