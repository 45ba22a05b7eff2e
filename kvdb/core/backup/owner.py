"""
Decides which cluster may write to the place of a continuous backup.

The cluster id is not enough: two clusters that are founded or restored with the same
options have the same id.  So the owner is also known by the random ids of its members'
data directories (instance ids), of which a writer must share at least one.

Not every S3 server honors conditional writes, so an empty place is claimed without
them.  A cluster writes its claim, and then lists all claims.  Of two that do so at
once, at least one sees the other's claim, and withdraws.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from attrs import frozen

from kvdb.core.backup.names import CLAIMS, FULLS, HISTORIES, OWNER
from kvdb.core.backup.storage.interface import MissingObject, Storage, StorageError
from kvdb.core.store.commands import Member

LAYOUT_FORMAT: Final = 2
"""The newest layout of a place.  Layout 2 added histories and links."""


class ForeignBackup(StorageError):
    """The place holds the backups of another cluster."""


@frozen(slots=True)
class Owner:
    """A cluster, identified by its id and by the instance ids of its members."""

    cluster_id: int
    instances: frozenset[int]

    @classmethod
    def of(cls, cluster_id: int, members: Iterable[Member]) -> Owner:
        """Return the identity of the cluster that has `members`."""
        return cls(cluster_id, frozenset(one.instance_id for one in members) - {0})

    def is_same_cluster(self, other: Owner) -> bool:
        """Whether both describe one cluster, possibly at different times."""
        shared = self.instances & other.instances
        return self.cluster_id == other.cluster_id and bool(shared)


def read_owner(storage: Storage) -> Owner | None:
    """Return the cluster that owns `storage`; None if none has claimed it."""
    found = _read(storage, OWNER)
    return None if found is None else found[0]


def read_layout(storage: Storage) -> int | None:
    """Return the version of the layout of `storage`; None if none has claimed it."""
    found = _read(storage, OWNER)
    return None if found is None else found[1]


def write_owner(storage: Storage, owner: Owner, layout: int) -> None:
    """Record the owner and the layout of `storage`, without any check."""
    storage.put(OWNER, _encode(owner, layout))


def claim(storage: Storage, owner: Owner) -> None:
    """
    Make `owner` the owner of an empty `storage`, or check that it already is, and
    record its new members.

    @raise ForeignBackup: another cluster owns the place, or is claiming it.
    """
    if not owner.instances:
        raise StorageError("the cluster is still starting: try again in a moment")
    known, layout = _read(storage, OWNER) or _claim_empty(storage, owner)
    if not known.is_same_cluster(owner):
        same = " with the same id" if known.cluster_id == owner.cluster_id else ""
        raise ForeignBackup(
            f"{storage.url} holds the backups of another cluster{same}"
            f" ({known.cluster_id:016x}): name an empty place.  Only a cluster that"
            " was restored or recovered from that one may share it"
        )
    if not owner.instances <= known.instances:
        merged = Owner(owner.cluster_id, known.instances | owner.instances)
        write_owner(storage, merged, layout)


def _claim_empty(storage: Storage, owner: Owner) -> tuple[Owner, int]:
    """Claim a place that had no owner, and return its owner and layout afterwards."""
    own = f"{CLAIMS}/{owner.cluster_id:016x}-{min(owner.instances):016x}"
    storage.put(own, _encode(owner, LAYOUT_FORMAT))
    rivals = [
        name
        for name, _ in storage.list(CLAIMS)
        if (other := _read(storage, name)) and not other[0].is_same_cluster(owner)
    ]
    has_backups = any(storage.list(FULLS)) or any(
        not name.startswith(f"{HISTORIES}/{owner.cluster_id:016x}")
        for name, _ in storage.list(HISTORIES)
    )
    known = _read(storage, OWNER)
    if known is None and not rivals and not has_backups:
        write_owner(storage, owner, LAYOUT_FORMAT)
        return owner, LAYOUT_FORMAT
    if known is not None and known[0].is_same_cluster(owner):
        return known
    storage.delete([own])
    if known is not None:
        return known
    if has_backups:
        raise ForeignBackup(
            f"{storage.url} holds backups, but {OWNER}, which names their cluster, is"
            " missing: name an empty place"
        )
    raise ForeignBackup(
        f"another cluster is claiming {storage.url}: give each cluster its own place,"
        f" or remove {rivals[0]} if that cluster no longer exists"
    )


def _encode(owner: Owner, layout: int) -> bytes:
    fields = {
        "format": layout,
        "cluster_id": f"{owner.cluster_id:016x}",
        "instances": [f"{one:016x}" for one in sorted(owner.instances)],
    }
    return json.dumps(fields).encode() + b"\n"


def _read(storage: Storage, name: str) -> tuple[Owner, int] | None:
    try:
        fields = json.loads(storage.get(name))
        if fields["format"] > LAYOUT_FORMAT:
            raise StorageError(
                f"the backup in {storage.url} has format {fields['format']}, this"
                f" release of kvdb reads {LAYOUT_FORMAT}: use a later release"
            )
        instances = frozenset(int(one, 16) for one in fields["instances"])
        return Owner(int(fields["cluster_id"], 16), instances), fields["format"]
    except MissingObject:
        return None
    except (ValueError, TypeError, KeyError):
        raise StorageError(
            f"{storage.url}/{name} is damaged: remove it to restore from this place,"
            " and give the cluster a new place for its backups"
        ) from None
