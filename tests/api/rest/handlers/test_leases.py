"""Leases over HTTP."""

from __future__ import annotations

import json
import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.access.rules import parse_access
from kvdb.core.store.commands import EndLease, GrantLease, Put
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.leases import Lease, LeaseTable
from tests.support.access_files import Guarded, cheap
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import Reply, Server

ID = "000000000000002a"


class LeaseTests(SynchronousTestCase):
    """`/_/leases`, and keys with a lease."""

    def setUp(self) -> None:
        self.server = Server()
        self.database = self.server.database

    def ask(self, method: str, target: str, body: Any = None, **more: str) -> Any:
        """The JSON of a successful response."""
        data = None if body is None else json.dumps(body).encode()
        reply = self.server.ask(method, target, data, **more)
        self.assertIn(reply.status, (200, 201, 204), reply.body)
        return json.loads(reply.body) if reply.body else None

    def refused(self, method: str, target: str, body: Any = None) -> Reply:
        data = None if body is None else json.dumps(body).encode()
        return self.server.ask(method, target, data)

    def keys(self, lease: str) -> list[str]:
        found = self.ask("GET", f"/_/leases/{lease}")["keys"]
        return [entry["key"] for entry in found]

    def pass_time(self, seconds: float) -> None:
        for _ in range(int(seconds * 2)):
            self.server.clock.advance(0.5)
            self.database.lease_expiry.ticked(1)

    def test_life_of_a_lease(self) -> None:
        made = self.ask("POST", "/_/leases", {"ttl": 30, "id": "2a"})
        self.assertEqual(made, {"id": ID, "ttl": 30})
        self.assertEqual(
            self.refused("POST", "/_/leases", {"ttl": 9, "id": ID}).status, 409
        )
        self.server.ask("PUT", f"/a?lease={ID}", b"v")
        self.server.ask("PUT", "/b?lease=2A", b"v")
        self.server.ask("PUT", "/c", b"v")
        self.pass_time(20)
        self.assertEqual(
            self.ask("GET", f"/_/leases/{ID}"),
            {
                "id": ID,
                "ttl": 30,
                "seconds_left": 10.0,
                "keys": [{"key": "/a"}, {"key": "/b"}],
                "next": None,
            },
        )
        self.assertEqual(self.ask("POST", f"/_/leases/{ID}", {}), {"id": ID, "ttl": 30})
        self.pass_time(20)
        self.assertEqual(self.keys(ID), ["/a", "/b"])
        self.server.ask("PUT", "/b", b"kept")
        self.assertEqual(self.keys(ID), ["/a"], "a plain write detaches the key")
        self.pass_time(12)
        self.assertEqual(self.refused("GET", f"/_/leases/{ID}").status, 404)
        self.assertEqual(self.refused("POST", f"/_/leases/{ID}", {}).status, 404)
        self.assertEqual(self.server.ask("GET", "/a").status, 404)
        self.assertEqual(self.server.ask("GET", "/b").body, b"kept")
        refused = self.server.ask("PUT", f"/d?lease={ID}", b"v")
        self.assertEqual(refused.status, 404)
        self.assertIn(b"lease not found", refused.body)

    def test_a_key_with_a_lease_of_its_own(self) -> None:
        reply = self.server.ask("PUT", "/a?ttl=30", b"v")
        self.assertEqual(reply.status, 204)
        lease = reply.headers["x-kvdb-lease"]
        self.assertRegex(lease, "^[0-9a-f]{16}$")
        self.assertEqual(self.keys(lease), ["/a"])
        other = self.server.ask("PUT", "/b?ttl=30", b"v").headers["x-kvdb-lease"]
        self.assertNotEqual(other, lease)
        self.pass_time(32)
        self.assertEqual(self.server.ask("GET", "/a").status, 404)
        self.assertFalse(self.database.store.leases.by_id)

    def test_a_refused_write_leaves_no_lease(self) -> None:
        self.server.ask("PUT", "/a", b"v")
        reply = self.server.ask("PUT", "/a?ttl=30", b"w", If_None_Match="*")
        self.assertEqual(reply.status, 412)
        self.assertFalse(self.database.store.leases.by_id)

    def test_a_rewritten_key_abandons_its_lease(self) -> None:
        first = self.server.ask("PUT", "/a?ttl=30", b"v").headers["x-kvdb-lease"]
        self.server.ask("PUT", "/a?ttl=30", b"w")
        self.assertEqual(list(self.database.store.leases.abandoned), [int(first, 16)])
        self.assertEqual(self.server.ask("PUT", f"/b?lease={first}", b"").status, 204)
        self.assertFalse(self.database.store.leases.abandoned)

    def test_retries_create_one_lease(self) -> None:
        token = {"Idempotency_Key": "x"}
        first = self.server.ask("PUT", "/a?ttl=30", b"v", **token)
        again = self.server.ask("PUT", "/a?ttl=30", b"v", **token)
        self.assertEqual(first.headers, again.headers)
        lease = first.headers["x-kvdb-lease"]
        other = self.server.ask("PUT", "/b?ttl=30", b"v", **token)
        self.assertEqual(other.status, 422)
        self.assertEqual(self.keys(lease), ["/a"], "the lease of another request")
        made = [
            self.ask("POST", "/_/leases", {"ttl": 9}, Idempotency_Key="y") for _ in "12"
        ]
        self.assertEqual(made[0], made[1])
        self.assertEqual(len(self.database.store.leases.by_id), 2)

    def test_the_end_of_a_lease_with_many_keys(self) -> None:
        limit_deletions(self.patch, 10)
        count = 25
        self.database.write(GrantLease(42, 60))
        for number in range(count):
            self.database.write(Put(b"/%05d" % number, b"", lease=42))
        page = self.ask("GET", f"/_/leases/{ID}?limit=2")
        self.assertEqual(page["keys"], [{"key": "/00000"}, {"key": "/00001"}])
        page = self.ask("GET", f"/_/leases/{ID}?limit=1000&start={page['next']}")
        self.assertEqual(page["keys"][0], {"key": "/00002"})
        before = self.database.store.revision
        self.ask("DELETE", f"/_/leases/{ID}")
        self.assertEqual(self.ask("GET", "/_/kv?count_only=true")["count"], 0)
        self.assertEqual(self.database.store.revision, before + 3)
        self.assertEqual(self.refused("DELETE", f"/_/leases/{ID}").status, 404)

    def test_list(self) -> None:
        for number in (7, 3, 2**64 - 1, 5, 1):
            self.database.write(GrantLease(number, 10 + number % 10))
        page = self.ask("GET", "/_/leases?limit=3")
        self.assertEqual([int(one["id"], 16) for one in page["leases"]], [1, 3, 5])
        self.assertEqual(
            page["leases"][0],
            {"id": f"{1:016x}", "ttl": 11, "seconds_left": 11.0, "has_keys": False},
        )
        rest = self.ask("GET", "/_/leases?start=" + page["next"])
        self.assertEqual([int(one["id"], 16) for one in rest["leases"]], [7, 2**64 - 1])
        self.assertIsNone(rest["next"])

    def test_the_list_finds_the_leases_with_keys_in_few_scans(self) -> None:
        choose = random.Random(1).choice
        counts = {n: choose([0, 0, 1, 1, 2]) for n in range(1, 250)}
        counts |= {7: 30, 100: 9, 2**64 - 1: 9}
        for number, count in counts.items():
            self.database.write(GrantLease(number, 60))
            for key in range(count):
                self.database.write(Put(b"/%d/%d" % (number, key), b"", lease=number))
        scan, scans = WriteBatch.scan, []
        self.patch(WriteBatch, "scan", lambda *given: scans.append(1) or scan(*given))
        page = self.ask("GET", "/_/leases?limit=1000")["leases"]
        self.assertEqual(
            {int(one["id"], 16): one["has_keys"] for one in page},
            {number: count > 0 for number, count in counts.items()},
        )
        self.assertLess(len(scans), 6)
        # The keys of leases that are not asked for lie in between.
        self.assertEqual(self.database.store.leases_with_keys([0, 100, 300]), {100})

    def test_the_list_follows_grants_renewals_and_ends(self) -> None:
        for number in (9, 4, 6, 4):
            self.database.write(GrantLease(number, 10))
        self.ask("POST", f"/_/leases/{9:016x}")
        for command in (EndLease(4), EndLease(6), EndLease(5), GrantLease(6, 10)):
            self.database.write(command)
        page = self.ask("GET", "/_/leases")
        self.assertEqual([int(one["id"], 16) for one in page["leases"]], [6, 9])
        store = self.database.store
        loaded = LeaseTable.load(store.engine)
        self.assertEqual(loaded.page(1, 10), store.leases.page(1, 10))

    def test_a_page_does_not_look_at_all_leases(self) -> None:
        compared = []

        class Id(int):
            """Counts how often it is ordered against another id."""

            def __lt__(self, other: int) -> bool:
                compared.append(self)
                return int(self) < int(other)

            def __ge__(self, other: int) -> bool:
                return not self < other

        self.database.store.leases = LeaseTable(
            {Id(n): Lease(n, 10, 0, 1) for n in range(1, 20_000)}
        )
        compared.clear()
        page = self.ask("GET", f"/_/leases?limit=2&start={7000:016x}")
        self.assertEqual([int(one["id"], 16) for one in page["leases"]], [7000, 7001])
        self.assertTrue(0 < len(compared) < 50, len(compared))

    def test_errors(self) -> None:
        for method, target, body in (
            ("POST", "/_/leases", {}),
            ("POST", "/_/leases", {"ttl": 0}),
            ("POST", "/_/leases", {"ttl": "5"}),
            ("POST", "/_/leases", {"ttl": True}),
            ("POST", "/_/leases", {"ttl": 9_000_000_001}),
            ("POST", "/_/leases", {"ttl": 5, "id": "0"}),
            ("POST", "/_/leases", {"ttl": 5, "id": 7}),
            ("POST", "/_/leases", {"ttl": 5, "name": "x"}),
            ("GET", "/_/leases/xyz", None),
            ("GET", "/_/leases/" + "1" * 17, None),
            ("GET", "/_/leases?start=x", None),
            ("PUT", "/a?ttl=0", {}),
            ("PUT", "/a?ttl=x", {}),
            ("PUT", "/a?lease=", {}),
            ("PUT", f"/a?lease={ID}&ttl=5", {}),
        ):
            self.assertEqual(self.refused(method, target, body).status, 400, target)
        self.assertFalse(self.database.store.leases.by_id)
        self.assertEqual(self.database.store.revision, 1)


class LeaseRights(SynchronousTestCase):
    """A lease's id permits its renewal; its keys are protected."""

    def setUp(self) -> None:
        rules = (
            '[roles.own]\nread = ["/own/"]\nwrite = ["/own/"]\n'
            '[roles.reader]\nread = ["/"]\n'
        )
        for name in ("own", "reader"):
            rules += f'[users.{name}]\nsecret = "{cheap(name.encode())}"\n'
            rules += f'roles = ["{name}"]\n'
        guarded = Guarded(parse_access(rules.encode()))
        self.server = Server(guard=guarded.guard)
        self.database = self.server.database
        self.database.write(GrantLease(42, 60))

    def ask(self, user: str, method: str, target: str, body: bytes = b"{}") -> int:
        sent = None if method == "GET" else body
        more = {"Authorization": f"Bearer {user}.{user}"}
        return self.server.ask(method, target, sent, **more).status

    def test_rights(self) -> None:
        self.database.write(Put(b"/own/a", b"", lease=42))
        one = f"/_/leases/{ID}"
        self.assertEqual(self.ask("own", "GET", one), 200)
        self.assertEqual(self.ask("reader", "GET", one), 200)
        self.assertEqual(self.ask("reader", "POST", one), 403)
        self.assertEqual(self.ask("reader", "DELETE", one), 403)
        self.assertEqual(self.ask("reader", "POST", "/_/leases", b'{"ttl": 5}'), 403)
        self.assertEqual(self.ask("own", "POST", "/_/leases", b'{"ttl": 5}'), 201)
        self.assertEqual(self.ask("reader", "GET", "/_/leases"), 200)
        self.assertEqual(self.ask("own", "GET", "/_/leases"), 403)
        self.database.write(Put(b"/other", b"", lease=42))
        self.assertEqual(self.ask("own", "GET", one), 403)
        self.assertEqual(self.ask("own", "DELETE", one), 403)
        self.assertIsNotNone(self.database.store.get(b"/own/a"))
        self.database.write(Put(b"/other", b""))
        self.assertEqual(self.ask("own", "DELETE", one), 204)
        self.assertIsNone(self.database.store.get(b"/own/a"))

    def test_each_key_of_a_transaction_is_checked(self) -> None:
        good = b'{"put": "/own/a", "value": ""}'
        for branches, status in (
            (b'"then": [%b, {"delete": "/other"}]', 403),
            (b'"then": [%b], "else": [{"put": "/other", "value": ""}]', 403),
            (b'"then": [%b, {"get": "/other"}]', 403),
            (b'"then": [%b, {"delete_prefix": "/own"}]', 403),
            (b'"then": [%b], "if": [{"key": "/other", "exists": false}]', 403),
            (b'"then": [%b], "if": [{"prefix": "/", "exists": false}]', 403),
            (b'"then": [%b], "if": [{"prefix": "/own/", "exists": false}]', 200),
        ):
            body = b"{" + branches % good + b"}"
            self.assertEqual(self.ask("own", "POST", "/_/txn", body), status, body)
            is_there = self.database.store.get(b"/own/a") is not None
            self.assertEqual(is_there, status == 200, body)
        self.assertEqual(self.ask("reader", "POST", "/_/txn", b"{}"), 200)
        body = b'{"then": [{"delete": "/own/a"}]}'
        self.assertEqual(self.ask("reader", "POST", "/_/txn", body), 403)
