"""Access rights: every endpoint with every role, on the fast path and the slow path."""

from __future__ import annotations

import json

import pytest
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.rest.endpoints import ENDPOINTS
from kvdb.common.key_range import with_prefix
from kvdb.core.access.guard import FAILURES, Guard
from kvdb.core.access.rules import parse_access
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from tests.api.rest.credentials import authorization, basic
from tests.support.access_files import Guarded, access
from tests.support.accounts import enable_accounts
from tests.support.local_database import Reply, Server, slow_path

ROLES = ("anonymous", "no-roles", "reader", "writer", "metrics", "admin", "wrong")

# A letter for each of ROLES: + allowed, 1 answered 401, 3 answered 403.  A user
# without roles is "no-roles", one with a wrong secret "wrong".
MATRIX = """
GET     /_/live                 +++++++
GET     /_/ready                +++++++
GET     /health                 +++++++
GET     /version                +++++++
HEAD    /version                +++++++
GET     /_/openapi.json         +++++++
GET     /_/ui/                  +++++++
GET     /_/ui/app.js            +++++++
POST    /_/ui/anything          13333+1
GET     /_/status               1+++++1
GET     /_/members              1+++++1
POST    /_/members              13333+1
DELETE  /_/members/9            13333+1
PUT     /_/members/9            13333+1
POST    /_/members/9/promote    13333+1
POST    /_/leader               13333+1
POST    /9                      13333+1
DELETE  /9                      13333+1
DELETE  /%39                    13333+1
DELETE  /_/members/%39          13333+1
DELETE  /%5F%2fmembers/9        13333+1
POST    /%39                    13333+1
HEAD    /%5F/snapshot           13333+1
PUT     /%5F/status             13333+1
GET     /%5f/kv/%61pp/k         13+3331
POST    /app/k                  13333+1
GET     /metrics                1333+31
POST    /metrics                13333+1
GET     /_/rates                1333+31
GET     /app/k                  13+3331
HEAD    /app/k                  13+3331
GET     /app/k?consistency=stale 13+3331
GET     /app/k?revision=1       13+3331
PUT     /app/k                  133+331
DELETE  /app/k                  133+331
GET     /_/kv/app/k             13+3331
PUT     /_/kv/app/k             133+331
DELETE  /_/kv/app/k             133+331
GET     /%61pp/k                13+3331
GET     /app%2fk                13+3331
GET     /app/../x               13+3331
GET     /app                    1333331
GET     /other                  1333331
PUT     /other                  1333331
DELETE  /other                  1333331
DELETE  /_/kv/9                 1333331
GET     //app/k                 1333331
GET     /APP/k                  1333331
GET     /x/app/k                1333331
GET     /_/key//app/k           13+3331
PUT     /_/key//app/k           133+331
DELETE  /_/key/%2Fapp/k         133+331
GET     /_/key/app/k            1333331
PUT     /_/key/app/k            1333331
GET     /_/kv                   1333331
GET     /_/kv?prefix=/app/      13+3331
GET     /_/kv?prefix=/app/x     13+3331
GET     /_/kv?prefix=%2Fapp%2F  13+3331
GET     /_/kv?prefix=/app       1333331
GET     /_/kv?prefix=/          1333331
GET     /_/kv?prefix=/other/    1333331
GET     /_/kv?start=/app/       1333331
GET     /_/kv?prefix=/app/&prefix=/other/ 1333331
GET     /_/kv?prefix=/app/&revision=1 13+3331
GET     /_/kv?count_only=true   1333331
DELETE  /_/kv?prefix=/app/      133+331
DELETE  /_/kv?prefix=/app       1333331
DELETE  /_/kv                   1333331
POST    /_/add?key=/app/k       1333331
POST    /_/add?key=/other       1333331
POST    /_/txn                  1+++++1
GET     /_/leases               1333331
POST    /_/leases               133+331
GET     /_/leases/9             1+++++1
POST    /_/leases/9             1+++++1
DELETE  /_/leases/9             1+++++1
POST    /_/compact              13333+1
HEAD    /_/watch?prefix=/app/   13+3331
HEAD    /_/watch?prefix=/ap     1333331
HEAD    /_/watch                1333331
HEAD    /_/watch?key=/app/k     13+3331
HEAD    /_/watch?key=/other     1333331
HEAD    /_/watch?key=/app/k&prefix=/ 1333331
GET     /_/history?key=/app/k   13+3331
GET     /_/history?key=/other   1333331
GET     /_/history              1333331
GET     /_/usage?prefix=/app/   13+3331
GET     /_/revision?time=1      1+++++1
GET     /_/top                  1+++++1
GET     /_/whoami               1+++++1
HEAD    /_/snapshot             13333+1
GET     /_/anything-new         13333+1
PUT     /_/status               13333+1
POST    /v3/nothing             +++++++
GET     /_/                     13333+1
"""


class WithRoles(SynchronousTestCase):
    """Has a server with an access file, and asks it with any role."""

    def setUp(self) -> None:
        self.guarded = Guarded()
        self.server = Server(guard=self.guarded.guard)
        for key in ("/app/k", "/other", "/9", "//app/k", "/APP/k"):
            Server.ask(self._open(), "PUT", "/_/kv" + key, b"v")

    def _open(self) -> Server:
        """An unguarded way to the same keys."""
        server = Server(self.server.settings, self.server.clock)
        server.database = self.server.database
        return server

    def ask(self, method: str, target: str, role: str, body: bytes = b"v") -> Reply:
        sent = None if method in ("GET", "HEAD") else body
        self.guarded.clock.advance(60)  # forget earlier failures
        return self.server.ask(method, target, sent, **authorization(role))


class Rows(WithRoles):
    """Asks for each row of the matrix, with each role."""

    def sign(self, line: str, role: str, sign: str) -> str:
        """What is expected, as in the matrix."""
        return sign

    def test_each_endpoint_with_each_role(self) -> None:
        for line in MATRIX.strip().splitlines():
            method, target, expected = line.split()
            for role, given in zip(ROLES, expected, strict=True):
                sign = self.sign(line, role, given)
                before = self.server.database.store.revision, self.server.database.asked
                before = before[0], list(before[1])
                reply = self.ask(method, target, role)
                found = {401: "1", 403: "3"}.get(reply.status, "+")
                self.assertEqual(found, sign, (line, role, reply))
                self.assertLess(reply.status, 500, (line, role, reply))
                if sign != "+":
                    after = (
                        self.server.database.store.revision,
                        self.server.database.asked,
                    )
                    self.assertEqual(after, before, (line, role))


class RowsWithAccounts(Rows):
    """The same with users and roles in the store."""

    def setUp(self) -> None:
        super().setUp()
        self.server.guard = Guard(
            None,
            self.guarded.clock,
            self.guarded.beside.run,
            bytes,
            revoked=lambda why: None,
        )
        app = with_prefix(b"/app/")
        grants = {
            "reader": [(KeyRight.READ, app)],
            "writer": [(KeyRight.WRITE, app)],
            **{name: [] for name in ("no-roles", "metrics", "admin")},
        }
        enable_accounts(self.server.database, grants)
        root = ChangeAccounts(AccountChange.GRANT_ROLE, b"admin", b"root")
        self.server.database.write(root)

    def sign(self, line: str, role: str, sign: str) -> str:
        is_user = role not in ("anonymous", "wrong")
        is_for_users = line.startswith(("GET     /metrics", "GET     /_/rates"))
        may_all = role == "admin" or (is_for_users and is_user)
        return "+" if may_all else sign


RowsSlowPath = pytest.mark.slow(slow_path(Rows))
RowsWithAccountsSlowPath = pytest.mark.slow(slow_path(RowsWithAccounts))


class Matrix(WithRoles):
    def test_the_matrix_covers_all_endpoints(self) -> None:
        """A new endpoint must be added to the matrix."""
        asked = {
            line.split()[1].partition("?")[0] for line in MATRIX.split("\n") if line
        }
        for row in ENDPOINTS:
            path = row.path.replace("ID", "9").replace("KEY", "app/k")
            path = path.replace("FILE", "app.js").replace("CALL", "nothing")
            tried = any(one == path or one.startswith(path + "/") for one in asked)
            self.assertTrue(tried, row)

    def test_refusals_name_the_missing_right(self) -> None:
        for role, method, target, missing in (
            ("reader", "GET", "/other", '"read" on /other'),
            ("reader", "PUT", "/app/%C3%A9", '"write" on /app/é'),
            ("writer", "GET", "/_/kv?prefix=/app", '"read" on /app'),
            ("writer", "POST", "/_/leader", '"admin"'),
            ("admin", "GET", "/metrics", '"metrics"'),
        ):
            reply = self.ask(method, target, role)
            problem = json.loads(reply.body)
            self.assertEqual(problem["status"], 403)
            self.assertEqual(
                problem["detail"], f"user '{role}' has no role with {missing}"
            )
            self.assertNotIn("www-authenticate", reply.headers)

    def test_without_credentials_a_challenge_is_sent(self) -> None:
        for role in ("anonymous", "wrong"):
            reply = self.ask("GET", "/app/k", role)
            self.assertEqual(reply.status, 401)
            self.assertIn("basic realm=", reply.headers["www-authenticate"])
            self.assertIn("bearer", reply.headers["www-authenticate"])

    def test_the_right_to_all_keys_grants_nothing_else(self) -> None:
        everything = '[roles.all]\nread = ["/"]\nwrite = ["/"]\n'
        anybody = f'{everything}[anonymous]\nroles = ["all"]\n'
        self.guarded.guard.replace(parse_access(anybody.encode()))
        for slashes, statuses in (("", {401}), ("/", {204, 404}), ("//", {204, 404})):
            for method, target in (
                ("GET", "/_/snapshot"),
                ("GET", "/metrics"),
                ("DELETE", "/_/members/9"),
                ("DELETE", "/9"),
            ):
                reply = self.ask(method, slashes + target, "anonymous")
                self.assertIn(reply.status, statuses, slashes + target)
        self.assertEqual(self.server.database.asked, [])

    def test_anonymous_clients_may_have_a_role(self) -> None:
        self.guarded.guard.replace(access('"reader", "metrics"'))
        self.assertEqual(self.ask("GET", "/app/k", "anonymous").body, b"v")
        self.assertEqual(self.ask("GET", "/_/status", "anonymous").status, 200)
        self.assertEqual(self.ask("GET", "/metrics", "anonymous").status, 404)
        self.assertEqual(self.ask("PUT", "/app/k", "anonymous").status, 401)
        self.assertEqual(self.ask("GET", "/app/k", "writer").status, 403)
        self.assertEqual(self.ask("GET", "/app/k", "wrong").status, 401)

    def test_repeated_failures_get_429(self) -> None:
        for number in range(FAILURES):
            guess = {"Authorization": basic("admin", f"{number}")}
            self.assertEqual(
                self.server.ask("GET", "/app/k", None, **guess).status, 401
            )
        reply = self.server.ask("GET", "/app/k", None, **authorization("admin"))
        self.assertEqual(reply.status, 429)
        self.assertIn(int(reply.headers["retry-after"]), range(1, 8))
        self.assertEqual(self.server.ask("GET", "/_/live").status, 200)

    def test_guesses_that_arrive_together_gain_nothing(self) -> None:
        self.guarded.beside.at_once = False
        talks = []
        for number in range(FAILURES + 1):
            talk = self.server.connect()
            header = basic("reader", f"{number}")
            head = f"GET /app/k HTTP/1.1\r\nHost: n\r\nAuthorization: {header}"
            talk.say(f"{head}\r\n\r\n".encode())
            talks.append(talk)
        self.assertEqual(talks[FAILURES].replies(), [], "it waits for its turn")
        talks[0].hang_up()
        self.guarded.beside.work()
        self.assertEqual(talks[0].replies(), [])
        self.assertEqual([r.status for r in talks[1].replies()], [401])
        self.assertEqual([r.status for r in talks[FAILURES].replies()], [429])

    def test_a_bad_target_is_a_bad_request(self) -> None:
        self.assertEqual(self.ask("GET", "/%zz", "reader").status, 400)
        self.assertEqual(self.ask("GET", "/app/" + "k" * 5000, "reader").status, 414)


MatrixSlowPath = slow_path(Matrix)


class OnOneConnection(SynchronousTestCase):
    """The fast path caches parsed headers, but nothing that follows from them."""

    def setUp(self) -> None:
        self.guarded = Guarded()
        self.server = Server(guard=self.guarded.guard)
        self.talk = self.server.connect()

    def say(self, line: str, *more: str, body: str = "") -> int:
        length = [f"Content-Length: {len(body)}"] if body else []
        head = "\r\n".join([f"{line} HTTP/1.1", "Host: n", *more, *length])
        self.talk.say(f"{head}\r\n\r\n{body}".encode())
        [reply] = self.talk.replies()
        return reply.status

    def test_requests_with_credentials_use_the_fast_path(self) -> None:
        reader = "Authorization: " + basic("reader", "reader")
        writer = "authorization: " + basic("writer", "writer")
        self.assertEqual(self.say("PUT /app/k", writer, body="v"), 204)
        self.assertEqual(self.say("GET /app/k", reader), 200)
        # With the same headers, but beyond the rights of the client.
        self.assertEqual(self.say("GET /other", reader), 403)
        self.assertEqual(self.say("PUT /app/k", reader, body="v"), 403)
        self.assertEqual(self.say("GET /app/k", writer), 403)
        self.assertEqual(self.talk.protocol._plain_count, 5)

    def test_different_headers_are_not_confused(self) -> None:
        reader = "Authorization: " + basic("reader", "reader")
        for _ in range(2):
            self.assertEqual(self.say("GET /app/k", reader), 404)
        for more in (
            ["X-Authorization: x"],
            ["Authorization:"],
            ["Authorization: " + basic("reader", "other")],
            ["Authorization: " + basic("reader", "reader") + "x"],
        ):
            for _ in range(2):
                self.assertEqual(self.say("GET /app/k", *more), 401, more)

    def test_duplicate_headers(self) -> None:
        """A proxy in front of the server may use the other one."""
        reader = "Authorization: " + basic("reader", "reader")
        for more in (
            [reader, "Authorization: " + basic("wrong", "x")],
            ["authorization: " + basic("wrong", "x"), reader],
            [reader, reader],
            [reader, "Host: n"],
            [reader, "Origin: http://evil", "Origin: http://n"],
            [reader, 'If-Match: "1"', 'If-Match: "2"'],
            [reader, "Idempotency-Key: 1", "Idempotency-Key: 2"],
        ):
            for line in ("GET /app/k", "GET /_/status"):
                self.assertEqual(self.say(line, *more), 400, more)
        more = ["Accept: */*", "Accept: text/plain", reader]
        self.assertEqual(self.say("GET /app/k", *more), 404)

    def test_anonymous_requests_use_the_fast_path(self) -> None:
        for _ in range(2):
            self.assertEqual(self.say("GET /app/k"), 401)
        self.guarded.guard.replace(access('"reader"'))
        self.assertEqual(self.say("GET /app/k"), 404)
        self.assertEqual(self.talk.protocol._plain_count, 3)
        self.assertEqual(self.say("PUT /app/k", body="v"), 401)

    def test_a_reloaded_access_file_applies_immediately(self) -> None:
        reader = "Authorization: " + basic("reader", "reader")
        for _ in range(2):
            self.assertEqual(self.say("GET /app/k", reader), 404)
        self.guarded.guard.replace(parse_access(b""))
        self.assertEqual(self.say("GET /app/k", reader), 401)
