"""The request that renews a lease, and its response."""

from __future__ import annotations

from kvdb.client import lazy_model as model
from kvdb.client.errors import NotFound
from kvdb.client.network.calls import Calls
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse, Purpose


def renewal_request(lease: str, *, is_routine: bool = False) -> HTTPRequest:
    """
    Return the request that renews `lease`.

    @param is_routine: whether a member may let it wait, to share a commit with others.
    """
    headers = {"Content-Type": "application/json"}
    if is_routine:
        headers["X-Kvdb-Routine"] = "true"
    return HTTPRequest("POST", f"/_/leases/{lease}", b"", headers, Purpose.RENEWAL)


def ttl_in(response: HTTPResponse) -> int:
    """Return the time to live, in seconds, in the response to a renewal."""
    value = model.json_of(response.body, "a lease", response.endpoint)
    return model.lease_of(value, response.endpoint).ttl


async def renew_with(calls: Calls, lease: str) -> int:
    """Renew `lease`, and return its time to live in seconds."""
    calls.note_lease(lease)
    try:
        return ttl_in(await calls.call(renewal_request(lease)))
    except NotFound:
        calls.forget_lease(lease)
        raise
