"""Members with `--initial-accounts`, as their clients see them."""

import base64
import json

import pytest
from twisted.internet.defer import ensureDeferred, gatherResults

from kvdb.core.access.initial import MAX_INITIAL_USERS, parse_initial, render
from kvdb.core.store.access.first_enabling import WAS_ENABLED
from tests.server.nodes import Nodes
from tests.support.timeouts import timed

ROOT = "Basic " + base64.b64encode(b"root:apple").decode()
LOGIN = b'{"name": "root", "password": "apple"}'


pytestmark = pytest.mark.usefixtures("cheap_secrets")


def option(directory):
    path = directory / "accounts.toml"
    path.write_text(render({"root": "apple"}))
    return f"--initial-accounts={path}"


@timed
async def test_closed_from_the_start_and_until_an_administrator_opens_it(tmp_path):
    nodes = Nodes(tmp_path, 1)

    async def call(name, body=b"{}", **headers):
        status, data, _ = await nodes.ask("POST", 1, f"/v3/{name}", body, **headers)
        return status, json.loads(data)

    try:
        nodes.start(1, option(tmp_path))
        assert (await nodes.ask("PUT", 1, "/k", b"v"))[0] in (401, 503)
        accounts = nodes.running[1].node_service.node.store.accounts
        await nodes.until(lambda: accounts.state.is_enabled)
        assert (await nodes.ask("PUT", 1, "/k", b"v"))[0] == 401
        assert (await nodes.ask("PUT", 1, "/k", b"v", authorization=ROOT))[0] == 204
        assert (await call("auth/authenticate", LOGIN))[0] == 200

        assert (await call("auth/disable", authorization=ROOT))[0] == 200
        assert (await call("auth/user/delete", b'{"name": "root"}'))[0] == 200
        assert "roles" not in (await call("auth/role/list"))[1]
        hidden = json.dumps({"role": WAS_ENABLED.decode()}).encode()
        for name in ("get", "delete"):
            _, error = await call(f"auth/role/{name}", hidden)
            assert error["message"] == "etcdserver: role name not found"

        await nodes.stop(1)
        nodes.start(1, option(tmp_path))
        await nodes.ready(1)
        assert (await nodes.ask("GET", 1, "/k"))[0] == 200
        assert "users" not in (await call("auth/user/list"))[1]
    finally:
        await nodes.end()


@timed
async def test_every_request_is_retryable_until_the_accounts_exist(tmp_path):
    """The leader lacks the option, so the accounts are not created."""
    nodes = Nodes(tmp_path, 2)
    try:
        nodes.start(1)
        nodes.start(2, option(tmp_path))
        await nodes.elect()
        await nodes.ready(1, 2)
        asked = [
            ("PUT", "/k", b"v"),
            ("GET", "/k", b""),
            ("GET", "/k?consistency=stale", b""),
            ("GET", "/_/status", b""),
            ("POST", "/v3/kv/put", b'{"key": "aw=="}'),
            ("POST", "/v3/kv/range", b'{"key": "aw==", "serializable": true}'),
            ("POST", "/v3/auth/user/add", b'{"name": "eve", "password": "x"}'),
            ("POST", "/v3/auth/authenticate", LOGIN),
        ]
        pending = [
            ensureDeferred(nodes.ask(method, 2, path, body, **headers))
            for method, path, body in asked
            for headers in ({}, {"authorization": ROOT})
        ]
        for status, body, _ in await gatherResults(pending):
            assert (status, b"initial accounts" in body) == (503, True), body
        node = nodes.running[1].node_service.node
        await node.transfer_leadership(2)
        await nodes.until(lambda: node.store.accounts.state.is_enabled)
        # On a busy machine the new leader may not be ready yet, and clients retry.
        status = 503
        while status == 503:
            status, _, _ = await nodes.ask("GET", 2, "/k", authorization=ROOT)
        assert status == 404
    finally:
        await nodes.end()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "no user has"),
        ("[users.ann]", "no user has"),
        ("[users.root]", 'must be \\["root"\\]'),
        ('[users.ann]\nroles = ["app"]', "create other roles"),
        ('[users.ann]\nroles = ["root"]\nsecret = "apple"', "is not of the form"),
        ("[roles.app]", "unknown field 'roles'"),
        ('[users."a:b"]', "not a valid user name"),
        ("".join(f"[users.u{n}]\n" for n in range(MAX_INITIAL_USERS + 1)), "maximum"),
    ],
    ids=lambda value: value[:20],
)
def test_an_invalid_file_is_refused(text, reason):
    with pytest.raises(ValueError, match=reason):
        parse_initial(text.encode())


@timed
async def test_the_signing_key_is_replaced_while_the_cluster_stays_closed(tmp_path):
    nodes = Nodes(tmp_path, 2)

    async def call(member, name, body=b"{}", **headers):
        status, data, _ = await nodes.ask(
            "POST", member, f"/v3/{name}", body, **headers
        )
        return status, json.loads(data)

    try:
        for member in (1, 2):
            nodes.start(member, option(tmp_path), "--token-ttl=1h")
        await nodes.elect()
        await nodes.ready(1, 2)
        stores = [nodes.running[n].node_service.node.store for n in (1, 2)]
        await nodes.until(lambda: all(WAS_ENABLED in s.accounts.roles for s in stores))
        seen = []
        for store in stores:

            def changed(store=store, update=store.accounts_changed):
                seen.append(store.accounts.state.is_enabled)
                update()

            store.accounts_changed = changed
        assert (await call(1, "auth/rotate-key"))[0] == 400
        for member in (1, 2):  # the leader, and a follower that forwards the entry
            old = (await call(member, "auth/authenticate", LOGIN))[1]["token"]
            assert (await call(3 - member, "auth/user/list", authorization=old))[
                0
            ] == 200
            guard = nodes.running[member].security.guard
            revocations = guard.revocations
            assert (await call(member, "auth/rotate-key", authorization=old))[0] == 200
            assert guard.revocations == revocations + 1, "watches are checked again"
            await call(member, "auth/authenticate", LOGIN)
            for asked in (1, 2):
                assert (await call(asked, "auth/user/list", authorization=old))[
                    0
                ] == 401
        assert seen and all(seen)
    finally:
        await nodes.end()
