"""
The one way in which a request of any API waits, and then goes on to read or to propose.

While a request waits, for a read barrier, a turn of the reactor or a thread, the member
applies further entries.  One of them may revoke the client's permission, and a later
one may write what the client must not see.  So every such wait ends with the checks.

Rules:

* The caller reads the store, or opens a view of it, in the turn in which the checks
  end.  Waits within a view need no checks, because the view does not change.
* The checks need no further read barrier.  Accounts and keys change in the order of the
  log, so a member's accounts are always as new as the keys that it could show.
* A request whose write has committed is not checked again, since nothing may refuse it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from twisted.internet.defer import Deferred

from kvdb.common.tasks import Wait, wait_for
from kvdb.core.database import Database

T = TypeVar("T")


async def wait_and_check(
    awaited: Deferred[T] | Wait[T],
    database: Database,
    check_rights: Callable[[], Deferred[None] | None],
    is_stale: bool,
) -> T:
    """
    Wait for `awaited`, check that the request may be served now, and return the result
    of `awaited`.

    @param check_rights: checks the client's permissions by this member's current rules,
        and raises or fails to refuse the request.  It returns None unless it must
        wait for the check of a password.
    @param is_stale: whether the request is a stale read.
    @raise Unavailable: this member's data must not be shown to a stale read now.
    """
    result = await wait_for(awaited)
    if is_stale:
        database.begin_stale_read()
    if (checking := check_rights()) is not None:
        await wait_for(checking)
        if is_stale:
            database.begin_stale_read()  # the check of a password is a wait too
    return result
