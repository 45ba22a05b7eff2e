"""
Handlers for membership, leadership, status and metrics.
"""

from __future__ import annotations

from typing import Final

from attrs import asdict

from kvdb.api.etcd.version import cluster_version
from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, json_response
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers.probes import compact_json
from kvdb.api.rest.json_bodies import json_object
from kvdb.api.rest.parsing import flag_of, idempotency_key_of, member_id_of
from kvdb.api.rest.pool_warnings import all_warnings
from kvdb.common.option_names import with_option_names
from kvdb.common.tasks import wait_for
from kvdb.common.version import __version__
from kvdb.core.database import UnknownMember
from kvdb.core.store.membership.peer_urls import url_problem

MEMBERS_PREFIX: Final = b"/_/members/"


# The API of the original kv-db: POST /4 with the URL as body, DELETE /3.


async def post_root(context: Context, request: ApiRequest) -> Response:
    """Serve `POST /ID`: add the member with that id, whose peer URL is the body."""
    check_query(request.args, ())
    text = request.path[1:]
    if not text.isdigit():
        raise Problem(
            400,
            "POST adds a member and requires its id in the path: POST /4 with the"
            " peer URL as body",
            "Use PUT to write a value.",
        )
    node_id = member_id_of(text)
    token = idempotency_key_of(request.header("idempotency-key"))
    url = await request.read()
    return await _add(context, node_id, url, token, 204)


async def delete_root(context: Context, request: ApiRequest) -> Response:
    """
    Serve `DELETE /ID`: remove the member with that id from the cluster.  If a key named
    `/ID` exists, the request is ambiguous and is refused with 409.
    """
    check_query(request.args, ())
    name = request.path.decode()
    member_id_of(request.path[1:])
    await context.wait(request, context.database.read_barrier())
    if context.database.store.get(request.path) is not None:
        raise Problem(
            409,
            f"{name} is ambiguous: a key, and the address of a member; nothing was"
            " done",
            f"Use /_/kv{name} to delete the key, or /_/members{name} to remove the"
            " member.",
        )
    try:
        return await _remove(context, request, request.path[1:])
    except UnknownMember as error:
        raise Problem(
            404,
            str(error),
            f"To delete a key of digits, use /_/kv{name}.",
            reason=error.reason,
        ) from error


# Unambiguous addresses.


def list_all(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/members`: list the cluster's members as this member knows them."""
    check_query(request.args, ())
    status = context.database.status()
    members = [asdict(member) for member in status.members]
    return json_response(200, {"members": members}, _leader_header(status.leader))


async def post(context: Context, request: ApiRequest) -> Response:
    """
    Serve `POST /_/members`: add the member `{"id": 4, "url": "http://..."}`, as a
    replica if the body also has `"learner": true`.  The query may say that instead.
    """
    check_query(request.args, ("learner",))
    token = idempotency_key_of(request.header("idempotency-key"))
    value = json_object(await request.read())
    node_id, url = value.get("id"), value.get("url")
    if type(node_id) is not int or not isinstance(url, str):
        raise Problem(400, 'the body must be {"id": NUMBER, "url": "http://host:port"}')
    is_replica = value.get("learner", flag_of(request.args, "learner"))
    if not isinstance(is_replica, bool):
        raise Problem(400, '"learner" must be true or false')
    number = member_id_of(str(node_id).encode())
    return await _add(
        context, number, url.encode("utf-8", "replace"), token, 201, is_replica
    )


async def promote(context: Context, request: ApiRequest) -> Response:
    """Serve `POST /_/members/ID/promote`: make a voter of that replica."""
    check_query(request.args, ())
    node_id = member_to_promote(request.path)
    token = idempotency_key_of(request.header("idempotency-key"))
    database = context.database
    # The URL is looked up first, since the new voter may be removed right afterwards.
    await context.wait(request, database.read_barrier())
    member = database.members().get(node_id)
    if member is None:
        raise UnknownMember(f"member {node_id} is not in the cluster")
    await wait_for(database.promote_member(node_id, token))
    return json_response(200, {"id": node_id, "url": member.url})


def member_to_promote(path: bytes) -> int:
    """Return the id in the path `/_/members/ID/promote`, or raise a 400 `Problem`."""
    return member_id_of(path.removeprefix(MEMBERS_PREFIX).partition(b"/")[0])


async def put(context: Context, request: ApiRequest) -> Response:
    """Serve `PUT /_/members/ID`: change the member's peer URL to `{"url": "..."}`."""
    check_query(request.args, ())
    node_id = member_id_of(request.path.removeprefix(MEMBERS_PREFIX))
    url = json_object(await request.read()).get("url")
    if not isinstance(url, str):
        raise Problem(400, 'the body must be {"url": "http://host:port"}')
    url = _peer_url(url.encode("utf-8", "replace"))
    await wait_for(context.database.update_member(node_id, url))
    return json_response(200, {"id": node_id, "url": url})


async def delete(context: Context, request: ApiRequest) -> Response:
    """Serve `DELETE /_/members/ID`: remove that member from the cluster."""
    return await _remove(context, request, request.path.removeprefix(MEMBERS_PREFIX))


async def _add(
    context: Context,
    node_id: int,
    body: bytes,
    token: bytes,
    status: int,
    is_replica: bool = False,
) -> Response:
    url = _peer_url(body)
    await wait_for(context.database.add_member(node_id, url, token, is_replica))
    if status == 204:
        return Response(204)
    confirmed = {"learner": True} if is_replica else {}
    return json_response(status, {"id": node_id, "url": url, **confirmed})


async def _remove(context: Context, request: ApiRequest, node: bytes) -> Response:
    check_query(request.args, ())
    token = idempotency_key_of(request.header("idempotency-key"))
    node_id = member_id_of(node)
    await context.wait(request, context.database.read_barrier())
    await wait_for(context.database.remove_member(node_id, token))
    return Response(204)


async def lead(context: Context, request: ApiRequest) -> Response:
    """
    Serve `POST /_/leader`: transfer the leadership to the member in the body, as in
    `{"id": 2}`, or to any member if the body is empty.
    """
    check_query(request.args, ())
    body = await request.read()
    to = json_object(body).get("id") if body.strip() else None
    if to is not None and type(to) is not int:
        raise Problem(400, 'the body must be empty or {"id": NUMBER}')
    leader = await wait_for(context.database.transfer_leadership(to))
    return json_response(200, {"leader": leader}, _leader_header(leader))


# Status and metrics.


def status(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/status`: return this member's status as JSON."""
    check_query(request.args, ())
    status = context.database.status()
    fields = asdict(status)
    if status.backup is None:
        del fields["backup"]
    fields["fingerprint"] = context.fingerprint()
    pools = context.pools()
    fields["pools"] = {limit.label: asdict(use) for limit, use in pools.items()}
    fields["warnings"] = all_warnings(status, pools)
    fields["warning_names"] = [one.name for one in fields["warnings"]]
    names = context.settings.option_names
    for kind in ("alarms", "warnings"):
        fields[kind] = [with_option_names(text, names) for text in fields[kind]]
    return json_response(200, fields, _leader_header(status.leader))


def metrics(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /metrics`: return this member's metrics for Prometheus."""
    if context.exposition is None:
        raise Problem(404, "address not found")
    check_query(request.args, ())
    text, content_type = context.exposition(request.header("accept") or "")
    return Response(200, text, {b"content-type": content_type.encode()})


def rates(context: Context, request: ApiRequest) -> Response:
    """
    Serve `GET /_/rates`: return this member's rates and latencies of the last hour.
    """
    if context.rates is None:
        raise Problem(404, "address not found")
    check_query(request.args, ())
    return json_response(200, context.rates())


def version(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /version`: return etcd's version fields, and the release of kvdb."""
    reported = context.settings.etcd_version
    versions = {"etcdserver": reported, "etcdcluster": cluster_version(reported)}
    if not context.settings.strict_version:
        versions["kvdb"] = __version__
    return compact_json(200, versions)


def _peer_url(body: bytes) -> str:
    """Return the peer URL in `body`, or raise a 400 `Problem` if it is invalid."""
    try:
        url = body.decode("ascii").strip(" \t\r\n").rstrip("/")
    except UnicodeDecodeError:
        url = repr(body[:100])
    problem = url_problem(url) if url else "the body is empty"
    if problem is not None:
        raise Problem(
            400,
            f"a member requires a valid peer URL: {problem}",
            "Example: http://127.0.0.1:24379",
        )
    return url


def _leader_header(leader: int | None) -> dict[bytes, bytes]:
    return {} if leader is None else {b"x-kvdb-leader": b"%d" % leader}
