"""Ends a lease as the APIs do for a client."""

from functools import partial

from kvdb.api.queries.deletion import complete_end
from kvdb.common.tasks import completion_of
from kvdb.core.store.commands import EndLease


async def end_lease(node, lease_id):
    first = await completion_of(partial(node.write_for, EndLease(lease_id)))
    return await complete_end(node, lease_id, first)
