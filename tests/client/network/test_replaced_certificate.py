"""A running client turns to its replaced certificate when the old one is refused."""

import json
from base64 import b64encode
from contextlib import ExitStack
from urllib.request import Request, urlopen

import pytest

from kvdb.client import TLS, Forbidden, Unauthorized
from kvdb.core.access.initial import render
from kvdb.testing import Cluster
from tests.client.holders import holder, outlast_ttl, over_all_clients
from tests.support.certificates import Authority
from tests.support.gate import gate_to
from tests.support.processes import PATIENCE, until

pytestmark = pytest.mark.slow

TTL = 6


class Site:
    """A member with the users old and new, and a client with the former's files."""

    def __init__(self, stack, directory, kind):
        authority = Authority(directory / "ca")
        own = authority.issue("127.0.0.1")
        (directory / "accounts").write_text(render({"root": "apple"}))
        options = {
            "cert_file": own.cert,
            "key_file": own.key,
            "trusted_ca_file": authority.path,
            "initial_accounts": directory / "accounts",
        }
        [self.member] = stack.enter_context(Cluster(1, **options)).members
        self.context = authority.client_context()
        self.change("role/add", name="app")
        keys = {"permType": "READWRITE", "key": "L2FwcC8=", "range_end": "L2FwcDA="}
        self.change("role/grant", name="app", perm=keys)
        for user in ("old", "new"):
            self.change("user/add", name=user, options={"no_password": True})
            self.change("user/grant", user=user, role="app")
        self.files, self.new = (
            authority.issue(subject=f"CN={n}") for n in ("old", "new")
        )
        self.gate = stack.enter_context(gate_to(self.member.port))
        tls = TLS.from_files(authority.path, self.files.cert, self.files.key)
        url = f"https://127.0.0.1:{self.gate.port}"
        self.holder = stack.enter_context(holder(kind, url, tls=tls))

    def change(self, path, **fields):
        request = Request(
            f"{self.member.url}/v3/auth/{path}",
            json.dumps(fields).encode(),
            {"Authorization": "Basic " + b64encode(b"root:apple").decode()},
        )
        urlopen(request, context=self.context, timeout=PATIENCE).close()

    def put(self, key):
        self.holder.run(self.holder.client.put, key, "")


@pytest.mark.parametrize(
    ("path", "fields"),
    [("user/delete", {"name": "old"}), ("user/revoke", {"name": "old", "role": "app"})],
)
@over_all_clients
def test_calls_watches_and_renewals_go_on(kind, path, fields, tmp_path):
    with ExitStack() as stack:
        site = Site(stack, tmp_path, kind)
        lock = site.holder.enter(lambda client: client.lock("/app/lock", ttl=TTL))
        stack.callback(site.holder.exit, lock)
        mapping = site.holder.enter(lambda client: client.watched_mapping("/app/m/"))
        stack.callback(site.holder.exit, mapping)
        watch = site.holder.enter(lambda client: client.watch("/app/m/"))
        stack.callback(site.holder.exit, watch)
        site.put("/app/k")
        site.files.take(site.new)
        site.change(path, **fields)
        site.put("/app/m/a")
        following = watch.__next__ if kind == "blocking" else watch.__anext__
        assert site.holder.run(following).key == b"/app/m/a"
        until(lambda: "a" in mapping, "the mapping follows")
        outlast_ttl(lock.lease)


@over_all_clients
def test_only_a_refusal_after_a_change_costs_a_connection(kind, tmp_path):
    with ExitStack() as stack:
        site = Site(stack, tmp_path, kind)
        with pytest.raises(Forbidden):
            site.put("/other")
        site.files.take(site.new)
        site.put("/app/k")
        assert site.gate.opened == 1
        for _ in range(3):
            with pytest.raises(Forbidden):
                site.put("/other")
        site.change("user/delete", name="new")
        with pytest.raises(Unauthorized):
            site.put("/app/k")
        assert site.gate.opened == 2
