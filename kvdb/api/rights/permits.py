"""
Which writes of clients are proposed without a read barrier.

::

    check by this member's accounts --> propose with a permit --> applied
             | in doubt                          | void
             +--> read barrier, all checks <-----+
                        +--> propose without a permit

`kvdb.core.store.access.permit` says how the members test a permit.

Puts, deletions of one key, additions, transactions, and grants and ends of leases get a
permit.  All other writes pass the barrier, and so do these:

* any write while the member is unhealthy, has not caught up since its start, or has
  missed three heartbeats, because a barrier is sent again when a link fails, whereas a
  proposal's outcome would be unknown;
* any write while a proposal has waited for a quarter of the request timeout, so that
  its own timeout begins only after the wait for a full link;
* one with several leases, or with a lease and a user who has more than eight writable
  ranges or 1 KiB of them, because every member would search its store for each range;
* the end of an unknown lease, or a deletion while writes are held back, because its
  place in the queues depends on keys that the member may lack;
* a transaction of etcd's API whose response might be too large, or a `DeleteRange` with
  a range or `prev_kv`, because the member reads its store before it proposes.

Rules:

* this member's possibly stale accounts may allow a write, but never refuse one, nor
  count a failed login;
* the client sees nothing of the store before its command is applied with a valid
  permit, or a barrier has passed;
* the revision of the accounts and the client's permissions are taken in the same turn
  of the reactor;
* only a void permit leads to a second attempt, which has none.  So a write is applied
  at most once, and changes of the accounts starve nobody.
"""

from __future__ import annotations

from typing import Final

from kvdb.api.rights.lease_rights import leases_of, may_use_all
from kvdb.core.access.guard import Guard
from kvdb.core.access.rules import Principal
from kvdb.core.database import Database
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.commands import Command
from kvdb.core.store.releases import PERMITS

MAX_PERMIT_RANGES: Final = 8
"""The most writable ranges of a user whose write under a lease gets a permit.  Each
costs every member a search of its store.  With more, the write takes the barrier."""

MAX_PERMIT_BYTES: Final = 1024
"""The most bytes in the bounds of those ranges, which the log holds for each write."""


def permit_revision(database: Database, guard: Guard) -> int:
    """
    Return the revision of the accounts that `guard` enforces, or 0 if this member gives
    no permits now.
    """
    if database.store.known_version < PERMITS or not database.is_in_touch():
        return 0
    return guard.accounts_revision


def permit_for(
    database: Database, revision: int, principal: Principal, command: Command
) -> Permit | None:
    """
    Return the permit for a `command` whose keys the accounts at `revision` allow to
    `principal`, or None if the command must pass the barrier.
    """
    if database.needs_current_store(command):
        return None
    if may_use_all(principal) or not (leases := leases_of(command)):
        return Permit(revision)
    writable = principal.writable
    if (
        len(leases) > 1
        or len(writable) > MAX_PERMIT_RANGES
        or sum(len(one.low) + len(one.high or b"") for one in writable)
        > MAX_PERMIT_BYTES
    ):
        return None
    [lease] = leases
    permit = Permit(revision, lease, writable)
    # Otherwise a user who may not use the lease could fill the log with void commands.
    return permit if database.store.honors_quickly(permit) else None
