"""
The initial state of a new cluster, which is empty or restored from another cluster.

The initial state does not come through the log.  Each founding member creates it alone,
as if it had received a snapshot at index 1 and term 1.  The result must therefore
depend only on the arguments and on the restored data, and must be the same in every
release that can be a founder (`kvdb.core.store.releases.FOUNDING_FORMAT`).

`Store.bootstrap` and `Store.begin_anew` call these functions, and then make the state
durable.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final

from kvdb.core.raft.messages import ConfState
from kvdb.core.store.access.accounts import AccountTable
from kvdb.core.store.commands import Member
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.keyspace import Keyspace
from kvdb.core.store.layout import ATTACHED_PREFIX
from kvdb.core.store.leases import LeaseTable
from kvdb.core.store.membership.member_ids import ROTATE_IDS
from kvdb.core.store.membership.members import MemberTable
from kvdb.core.store.releases import FOUNDING_FORMAT
from kvdb.core.store.store_state import STORE_FORMAT

FIRST_REVISION: Final = 1
"""The revision of a new, empty store, as in etcd.  The first change has revision 2."""

_REMOVALS_PER_WRITE: Final = 1000
"""
How many records that attach a key to a nonexistent lease a restore removes in one write
to the storage engine.
"""


def record_founders(
    batch: WriteBatch, table: MemberTable, founders: Sequence[Member]
) -> int:
    """
    Record `founders`, the members with which a new cluster is first started, as its
    only members, all of them voters.

    @return: the store format in which the cluster starts.
    """
    if len(founders) > 1:
        # Other founders may run another release, and must arrive at the same state.
        store_format = FOUNDING_FORMAT
        table.id_form.expect_rotation()
    else:
        store_format = STORE_FORMAT
        table.id_form.apply(batch, ROTATE_IDS, STORE_FORMAT)
    voters = tuple(sorted(member.id for member in founders))
    table.begin(batch, founders, ConfState(voters))
    return store_format


def adopt_restored_data(keys: Keyspace, accounts: AccountTable, revision: int) -> bool:
    """
    Prepare data that was copied from another cluster for use in a new cluster.

    The history was not copied, so its counters are reset.  The function also repairs
    what a restore by an earlier release may have left in the data: access control that
    is enabled without a user `root`, and records that attach keys to a lease that has
    ended.

    @param revision: the new cluster's first revision, which also counts as compacted.
    @return: whether users and roles were disabled because there was no user `root`.
    """
    keys.revision = keys.history.compacted = revision
    keys.history.swept = revision
    keys.history.written = 0
    was_locked = accounts.open_if_locked(keys.batch)
    _remove_stray_attachments(keys.batch, keys.leases)
    return was_locked


def _remove_stray_attachments(batch: WriteBatch, leases: LeaseTable) -> None:
    """Remove the engine records that attach keys to leases that do not exist."""
    after = ATTACHED_PREFIX
    while stray := list(islice(leases.stray(batch.engine, after), _REMOVALS_PER_WRITE)):
        batch.changes.update(dict.fromkeys(stray))
        batch.write()
        after = stray[-1]
