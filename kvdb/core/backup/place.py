"""
One cluster's use of the place of a continuous backup: finds or begins the cluster's
history, and notices when the place changes behind its back.

Rules:

* a cluster writes and prunes only in its own history;
* a place admits the cluster that took it, and clusters that were restored or recovered
  from one that it has admitted;
* an encrypted backup is never continued without encryption;
* a place of layout 1 gets layout 2 when it is claimed, and never goes back.
  Release 0.3.0 refuses layout 2, so it cannot restore an outdated state from it.

No clock, thread or file is used here, so this runs on any `Storage`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, Protocol

from attrs import define, field, frozen

from kvdb.core.backup.histories import (
    History,
    Notice,
    folder_of,
    history_names,
    list_entries,
    read_history,
    register,
)
from kvdb.core.backup.owner import (
    LAYOUT_FORMAT,
    Owner,
    claim,
    read_layout,
    read_owner,
    write_owner,
)
from kvdb.core.backup.recipients import (
    RecipientsRecord,
    is_encrypted,
    read_recipients,
    recipients_digest,
    recorded_encryption,
    write_recipients,
)
from kvdb.core.backup.retention import Retention
from kvdb.core.backup.storage.interface import Storage, StorageError
from kvdb.core.backup.writer import Position, Writer

_EXPLANATIONS: Final = {
    Notice.LOST: (
        "the backups that this cluster had stored in {url} have vanished, and it has"
        " begun again there.  Check for a lost mount, and that all members share the"
        " storage"
    ),
    Notice.FORKED: (
        "two writers have used the backup in {url}: it holds changes that this cluster"
        " lacks, as from a cloned machine or from before its data was replaced by an"
        " older copy.  This cluster continues in the new history {history}.  Stop the"
        " other writer"
    ),
    Notice.SHARED: (
        "two writers have used the backup in {url}: a copy of this cluster, such as a"
        " cloned machine, has parted from the history {history}, which is not pruned"
        " meanwhile.  Stop the other writer"
    ),
    Notice.PLAIN: (
        "the backup in {url} was encrypted, but the history {history} was continued"
        " UNENCRYPTED: give every member --backup-recipient.  If this is intended"
    ),
}


def describe_notices(url: str, history: str, entries: Collection[str]) -> Iterator[str]:
    """
    Yield a warning for each notice of `history` in the place at `url`.

    @param entries: the result of `list_entries` for that place.
    """
    for notice in Notice:
        if (name := notice.object_name(history)) in entries:
            text = _EXPLANATIONS[notice].format(url=url, history=history)
            yield f"{text}, then remove {name} there to end this warning"


class MemberNotes(Protocol):
    """What a member remembers about backups across its restarts."""

    def origin(self) -> int | None:
        """The id of the cluster from which its own was restored or recovered."""

    def has_backed_up(self, url: str) -> bool:
        """Whether it has seen a backup of its cluster at `url`."""

    def note_backed_up(self, url: str) -> None:
        """Remember that `url` holds a backup of its cluster."""


@define(slots=True)
class VolatileNotes:
    """Implements `MemberNotes` in memory."""

    restored_from: int | None = None
    url: str = ""

    def origin(self) -> int | None:
        return self.restored_from

    def has_backed_up(self, url: str) -> bool:
        return url == self.url

    def note_backed_up(self, url: str) -> None:
        self.url = url


@frozen(slots=True, kw_only=True)
class Claimant:
    """
    What a leader says about its cluster when it claims a place.

    @ivar has_backed_up: whether the place is known to have held a backup.
    @ivar foreign: histories that the leader has found to hold another copy's entries.
    @ivar random_bits: 16 bits that name a new history, if one is needed.
    @ivar recipients: the public keys to which the leader encrypts; None for a writer
        that stores no segments, and so does not change the history's keys.
    @ivar applied_index: the last entry that the leader has applied.
    """

    has_backed_up: bool = False
    foreign: Collection[str] = ()
    random_bits: int = 0
    recipients: Collection[str] | None = None
    applied_index: int = 0


@frozen(slots=True, kw_only=True)
class Claim:
    """
    The history in which a cluster may write.

    @ivar history: its name.
    @ivar position: where to continue; None if it has no full backup.
    @ivar is_certain: whether the cluster has no other history that might be its own.
    @ivar notice: a warning for operators; empty if there is none.
    @ivar recipients_index: a full backup before this index, or a segment after such a
        backup, may have been stored for other public keys than the claimant's.
    """

    history: str
    position: Position | None
    is_certain: bool
    notice: str
    recipients_index: int = 0


@define(slots=True, eq=False)
class Place:
    """
    Writes one cluster's history in `storage`.  Call `claim` first.  All methods block,
    and raise `StorageError` if they fail.  A full backup or pruning may run in another
    thread than the other calls.

    @ivar writer: the writer of the history that was claimed last.
    """

    storage: Storage
    notes: MemberNotes = field(factory=VolatileNotes)
    writer: Writer = field(init=False)
    _history: str = field(default="", init=False)
    _entries: frozenset[str] = field(default=frozenset(), init=False)
    _never_encrypted: str | None = field(default=None, init=False)  # a history

    def __attrs_post_init__(self) -> None:
        self.writer = Writer(self.storage)

    def claim(self, owner: Owner, claimant: Claimant) -> Claim:
        """
        Find the history of the cluster `owner`, or begin one.

        @raise ForeignBackup: the place belongs to an unrelated cluster.
        @raise StorageError: the backup is encrypted, and the claimant has no keys.
        """
        storage = self.storage
        self._enter(owner)
        name, is_certain = self._find_history(owner, claimant)
        if name != self._history:
            self.writer = Writer(folder_of(storage, name))
            self._history = name
        self.writer.claim(owner)
        keys = claimant.recipients
        if keys is not None and not keys and self.requires_encryption():
            raise StorageError(
                "the leader stores nothing, because the backup is encrypted: give every"
                " member --backup-recipient, or a new --backup-url for a backup without"
                " encryption"
            )
        position = self.writer.position()
        if position is not None:
            self.notes.note_backed_up(storage.url)
        elif claimant.has_backed_up or self.notes.has_backed_up(storage.url):
            self._note_loss(name)
        recipients_index = 0
        if keys:
            recipients_index = self._record_recipients(keys, claimant.applied_index)
        self._entries = list_entries(storage)
        if history_names(self._entries) != {name}:
            self._record_seen(name)
        notices = describe_notices(storage.url, name, self._entries)
        return Claim(
            history=name,
            position=position,
            is_certain=is_certain,
            notice=next(notices, ""),
            recipients_index=recipients_index,
        )

    def requires_encryption(self) -> bool:
        """Whether the claimed history is encrypted, or is empty beside one that is."""
        storage, name = self.storage, self._history
        entries = list_entries(storage)
        if Notice.PLAIN.object_name(name) in entries:
            return True
        if (recorded := recorded_encryption(self.writer.storage)) is not None:
            return recorded
        if self._never_encrypted == name:
            return False  # looking again would begin to download a full backup
        found = is_encrypted(storage, name)
        if found is None:
            # All histories count, because the one from which this cluster descends may
            # itself be empty for lack of the keys.
            found = any(
                Notice.PLAIN.object_name(other) in entries
                or is_encrypted(storage, other)
                for other in sorted(history_names(entries) - {name})
            )
        if not found:
            self._never_encrypted = name
        return found

    def is_unchanged(self) -> bool:
        """Whether nobody else has written to the history, or changed the histories."""
        return self.writer.is_alone() and list_entries(self.storage) == self._entries

    def put_full(self, pieces: Iterable[bytes], link: str) -> None:
        """Store a full backup; see `Writer.put_full`."""
        self.writer.put_full(pieces, link)
        self.notes.note_backed_up(self.storage.url)

    def prune(self, before_ms: int, retention: Retention) -> int:
        """Prune the history, and return the number of its gaps."""
        writer, shared = self.writer, Notice.SHARED.object_name(self._history)
        # This cluster may be the clone, and must not delete the original's past.
        if shared not in list_entries(self.storage):
            writer.prune(before_ms, retention)
        return writer.gaps()

    def _enter(self, owner: Owner) -> None:
        """Take an empty place, or give a place of layout 1 the layout 2."""
        storage, layout = self.storage, read_layout(self.storage)
        if layout is None:
            claim(storage, owner)
        elif layout == 1:
            first = read_owner(storage)
            if first is None or first.cluster_id != self.notes.origin():
                claim(storage, owner)
                first = read_owner(storage)
            assert first is not None
            register(storage, f"{first.cluster_id:016x}", (), is_fork=False)
            write_owner(storage, first, LAYOUT_FORMAT)

    def _find_history(self, owner: Owner, claimant: Claimant) -> tuple[str, bool]:
        """Return the history to try, and whether no other can be the cluster's."""
        storage = self.storage
        entries = list_entries(storage)
        names = history_names(entries)
        own = [
            read_history(storage, name)
            for name in sorted(names)
            if name.startswith(f"{owner.cluster_id:016x}")
            and (known := read_owner(folder_of(storage, name)))
            and known.is_same_cluster(owner)
        ]
        usable = [one for one in own if one.name not in claimant.foreign]
        if any(one.name == self._history for one in usable):
            is_shared = Notice.SHARED.object_name(self._history) in entries
            return self._history, len(own) == 1 or not is_shared
        # A history without backups may just have been begun by a copy of the cluster.
        filled = [one for one in own if one.fulls]
        usable = [one for one in usable if one.fulls or not filled]
        if usable:
            newest = max(usable, key=lambda one: one.fulls[-1].last if one.fulls else 0)
            return newest.name, len(filled) <= 1
        if not own and not self._is_restored_from(names):
            claim(storage, owner)  # refuses all but the cluster that took the place
        return self._begin_history(owner, claimant, names, filled), True

    def _is_restored_from(self, names: Iterable[str]) -> bool:
        """Whether this cluster descends from one of the histories `names`."""
        origin, first = self.notes.origin(), read_owner(self.storage)
        if origin is None or first is None:
            return False
        prefix = f"{origin:016x}"
        return first.cluster_id == origin or any(n.startswith(prefix) for n in names)

    def _begin_history(
        self,
        owner: Owner,
        claimant: Claimant,
        names: Collection[str],
        left: Collection[History],
    ) -> str:
        """Register a history for a cluster that has parted from those in `left`."""
        storage, number = self.storage, claimant.random_bits
        while (name := f"{owner.cluster_id:016x}-{number & 0xFFFF:04x}") in names:
            number += 1
        write_owner(folder_of(storage, name), owner, LAYOUT_FORMAT)
        if left:
            storage.put(Notice.FORKED.object_name(name), b"\n")
        for one in left:
            storage.put(Notice.SHARED.object_name(one.name), b"\n")
        register(storage, name, names, is_fork=bool(left))
        return name

    def _record_recipients(self, keys: Collection[str], applied_index: int) -> int:
        """Record the leader's public keys, and return since which index they hold."""
        digest = recipients_digest(keys)
        record = read_recipients(self.writer.storage)
        # A later index is from before the data was replaced by an older copy.  No full
        # backup could reach it, so one would follow another.
        if not record or record.digest != digest or record.since_index > applied_index:
            record = RecipientsRecord(digest, applied_index)
            write_recipients(self.writer.storage, record)
        # The notice goes last, so that one of the two always requires encryption.
        notice = Notice.PLAIN.object_name(self._history)
        if notice in list_entries(self.storage):
            self.storage.delete([notice])
        return record.since_index

    def _note_loss(self, name: str) -> None:
        """Record that the backups have vanished, unless they were left on purpose."""
        if Notice.FORKED.object_name(name) not in list_entries(self.storage):
            self.storage.put(Notice.LOST.object_name(name), b"\n")

    def _record_seen(self, name: str) -> None:
        """Tell readers that this history went on while the others existed."""
        own = read_history(self.storage, name)
        others = history_names(self._entries) - {name}
        if not others <= own.seen:
            register(self.storage, name, own.seen | others, own.is_fork)
