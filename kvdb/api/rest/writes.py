"""
The one way in which a handler of the HTTP API writes on a client's behalf.

The dispatcher may have allowed the request by this member's possibly stale accounts
(`ApiRequest.permit_revision`).  Its command then carries a permit, or first passes the
read barrier and all checks (`kvdb.api.rights.permits`).

Rule: the leases that the client must be allowed to use are taken from the command, so
no handler can forget one.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from kvdb.api.http.request import ApiRequest
from kvdb.api.rest.context import Context
from kvdb.api.rest.refusals import check_right, denied
from kvdb.api.rights.lease_rights import leases_of, may_use, may_use_all
from kvdb.api.rights.permits import permit_for
from kvdb.common.tasks import Wait, completion_of
from kvdb.core.access.rights import Need
from kvdb.core.store.commands import Command, Outcome, Reason, RenewLease

LEASE_RIGHT: Final = '"write" on all keys of the lease'
"""The permission that the use of a lease requires, as error messages name it."""


def commit(context: Context, request: ApiRequest, command: Command) -> Wait[Outcome]:
    """
    Commit the `command` of `request`, and return its outcome.

    @raise Problem: the client may not write, or may not use a lease in the command.
    """
    if request.permit_revision:
        return _commit_with_permit(context, request, command)
    if leases := leases_of(command):
        return _commit_under_leases(context, request, command, *leases)
    return completion_of(partial(context.database.write_for, command))


async def _commit_with_permit(
    context: Context, request: ApiRequest, command: Command
) -> Outcome:
    database = context.database
    permit = permit_for(database, request.permit_revision, request.principal, command)
    if permit is not None:
        write = partial(database.write_for, command, permit=permit)
        outcome: Outcome = await completion_of(write)
        if outcome.reason is not Reason.VOID_PERMIT:
            # The entry has served as the barrier.
            request.permit_revision, request.has_passed_barrier = 0, True
            return outcome
    await context.recheck(request)
    return await commit(context, request, command)


async def _commit_under_leases(
    context: Context, request: ApiRequest, command: Command, *leases: int
) -> Outcome:
    is_renewal = type(command) is RenewLease
    await check_leases(context, request, *leases, is_renewal=is_renewal)
    write = partial(context.database.write_for, command)
    outcome: Outcome = await completion_of(write)
    return outcome


async def require(context: Context, request: ApiRequest, needs: Sequence[Need]) -> None:
    """
    Fail with an HTTP error, 401 or 403, unless the client has the permissions `needs`
    beyond that of its endpoint.  They are checked again after each wait.
    """
    request.needs = needs
    for need in needs:
        if not need.is_met_by(request.principal):
            await context.recheck(request)  # the permission may just have been granted
            check_right(request.principal, need)


async def check_leases(
    context: Context, request: ApiRequest, *leases: int, is_renewal: bool = False
) -> None:
    """
    Fail with an HTTP error, 401 or 403, unless the client may write all keys that are
    attached to the leases with the ids `leases`.

    @param is_renewal: whether the check overtakes the other work of clients.
    """
    if may_use_all(request.principal_now() or request.principal):
        return
    await context.wait(request, context.barrier(request, is_urgent=is_renewal))
    lane = context.turns.renewals if is_renewal else context.turns.reads
    checked = None
    # The check may take several turns, in which the client's roles may change.
    while (principal := request.principal) != checked:
        checking = may_use(context.database, lane, principal, *leases)
        if not (await context.wait(request, checking)):
            raise denied(principal, LEASE_RIGHT)
        checked = principal
