"""Requests of web pages: the names that they use, and the origins that they have."""

from __future__ import annotations

import json

import pytest
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.http.web_pages import Hosts, Origins, parse_host, parse_origin
from kvdb.api.rest.context import RestSettings
from tests.support.access_files import Guarded
from tests.support.local_database import Reply, Server, slow_path

APP = "https://app.example.org"
OTHER = "https://other.example.org"


def cors(reply: Reply) -> dict[str, str]:
    """The headers of CORS, without the common part of their names."""
    return {
        name.removeprefix("access-control-").removeprefix("allow-"): value
        for name, value in reply.headers.items()
        if name.startswith("access-control-")
    }


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("db.example.org", "db.example.org"),
        ("DB.Example.org.", "db.example.org"),
        ("*.example.org", "*.example.org"),
        ("kvdb_1", "kvdb_1"),
        ("*", "*"),
    ],
)
def test_host_names(text: str, name: str) -> None:
    assert parse_host(text) == name


@pytest.mark.parametrize(
    "text", ["", "a:80", "http://a", "a/b", "*a", "a.*", "**", "a..b", "ä", "a b"]
)
def test_invalid_host_names(text: str) -> None:
    with pytest.raises(ValueError, match=r"not a host name without a port, as db\."):
        parse_host(text)


@pytest.mark.parametrize(
    ("text", "origin"),
    [
        ("https://App.example.org/", "https://app.example.org"),
        ("https://a:443", "https://a"),
        ("http://a:443", "http://a:443"),
        ("http://[::1]:3000", "http://[::1]:3000"),
        ("capacitor://localhost", "capacitor://localhost"),
        ("*", "*"),
    ],
)
def test_origins(text: str, origin: str) -> None:
    assert parse_origin(text) == origin


@pytest.mark.parametrize(
    "text", ["", "null", "a", "a:80", "https://a/b", "https://*.a", "https://ä", "//a"]
)
def test_invalid_origins(text: str) -> None:
    with pytest.raises(ValueError, match="not an origin, as https://"):
        parse_origin(text)


class AllowedHosts(SynchronousTestCase):
    """`--allowed-hosts`; those without it are in `test_abuse`."""

    def setUp(self) -> None:
        hosts = Hosts(["db.example.org", "*.internal"])
        self.server = Server(RestSettings(hosts=hosts))

    def status(self, line: str, host: str) -> int:
        talk = self.server.connect()
        talk.say(f"{line} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        [reply] = talk.replies(head=line.startswith("HEAD"))
        return reply.status

    def test_only_allowed_names_are_accepted(self) -> None:
        for host, accepted in (
            ("db.example.org", True),
            ("DB.example.org:443", True),
            ("a.internal", True),
            ("a.b.internal:8443", True),
            ("localhost:1", True),
            ("10.0.0.1", True),
            ("example.org", False),
            ("a.db.example.org", False),
            ("internal", False),
            ("evilinternal", False),
        ):
            for line, status in (
                ("GET /k", 404),
                ("GET /_/status", 200),
                ("OPTIONS /k", 204),
                ("POST /v3/kv/range", 400),
            ):
                expected = status if accepted else 421
                self.assertEqual(self.status(line, host), expected, (line, host))

    def test_health_checks_may_use_any_name(self) -> None:
        for path in ("/health", "/_/live", "/_/ready", "/_/ready/"):
            for method in ("GET", "HEAD"):
                self.assertEqual(self.status(f"{method} {path}", "balancer"), 200, path)
        for line in ("GET /version", "POST /health", "GET /_/ui/", "GET /_/live/x"):
            self.assertEqual(self.status(line, "balancer"), 421, line)

    def test_any_name(self) -> None:
        self.server = Server(RestSettings(hosts=Hosts(["*"])))
        self.assertEqual(self.status("GET /k", "other.example"), 404)


class AllowedOrigins(SynchronousTestCase):
    """`--allowed-origins` with an origin."""

    def setUp(self) -> None:
        settings = RestSettings(origins=Origins([APP]), max_value_bytes=10)
        self.server = Server(settings)
        self.ask = self.server.ask

    def test_pages_of_allowed_origins_read_and_write(self) -> None:
        seen = {"origin": APP, "credentials": "true"}
        for method, path, body, status in (
            ("PUT", "/k", b"v", 204),
            ("GET", "/k", None, 200),
            ("GET", "/none", None, 404),
            ("PUT", "/long", bytes(11), 413),
            ("GET", "/k?x=1", None, 400),
            ("PATCH", "/k", None, 405),
            ("GET", "/_/kv", None, 200),
            ("POST", "/_/txn", b"{}", 200),
            ("POST", "/v3/kv/range", b"{}", 400),
            ("HEAD", "/_/watch", None, 200),
            ("GET", "/_/status", None, 200),
            ("DELETE", "/k", None, 204),
        ):
            reply = self.ask(method, path, body, Origin=APP)
            found = cors(reply)
            self.assertEqual(reply.status, status, (method, path, reply.body))
            self.assertIn("etag", found.pop("expose-headers"))
            self.assertEqual(found, seen, (method, path))
            self.assertIn("origin", reply.headers["vary"])

    def test_others_get_no_headers_and_cannot_write(self) -> None:
        for origin in (OTHER, "http://app.example.org", APP + ":8443", "null", ""):
            for method, path in (
                ("PUT", "/k"),
                ("DELETE", "/k"),
                ("POST", "/_/txn"),
                ("POST", "/v3/kv/put"),
            ):
                refused = self.ask(method, path, b"{}", Origin=origin)
                self.assertEqual((refused.status, cors(refused)), (403, {}), origin)
                self.assertIn("--allowed-origins", json.loads(refused.body)["hint"])
            self.assertEqual(cors(self.ask("GET", "/k", Origin=origin)), {})
        self.assertEqual(self.server.database.outcomes, [])

    def test_headers_of_any_bytes(self) -> None:
        for name in (b"Origin", b"Accept-Encoding"):
            talk = self.server.connect()
            talk.say(b"GET /_/ui/ HTTP/1.1\r\nHost: n\r\n%b: \xff\xfe\r\n\r\n" % name)
            self.assertEqual([reply.status for reply in talk.replies()], [200])

    def test_the_own_origin_is_always_allowed(self) -> None:
        self.assertEqual(self.ask("PUT", "/k", b"v", Origin="http://node").status, 204)

    def test_preflight(self) -> None:
        asked = {
            "Access_Control_Request_Method": "PUT",
            "Access_Control_Request_Headers": "authorization,if-match",
        }
        reply = self.ask("OPTIONS", "/k", None, Origin=APP, **asked)
        self.assertEqual((reply.status, reply.body), (204, b""))
        found = cors(reply)
        del found["expose-headers"]
        self.assertEqual(
            found,
            {
                "origin": APP,
                "credentials": "true",
                "methods": "delete, get, head, options, post, put",
                "headers": "authorization,if-match",
                "max-age": "600",
            },
        )
        refused = self.ask("OPTIONS", "/k", None, Origin=OTHER, **asked)
        self.assertEqual((refused.status, cors(refused)), (204, {}))

    def test_options_without_cors(self) -> None:
        for path, allowed in (
            ("/k", "delete, get, head, options, post, put"),
            ("/_/status", "get, head, options"),
            ("/v3/kv/range", "options, post"),
        ):
            for server in (self.server, Server()):
                reply = server.ask("OPTIONS", path)
                self.assertEqual(reply.headers["allow"], allowed)
                self.assertEqual((reply.status, cors(reply)), (204, {}))
        self.assertEqual(self.ask("OPTIONS", "/_/none").status, 404)

    def test_caches_are_told(self) -> None:
        """Or they would give a response without the headers to an allowed page."""
        self.ask("PUT", "/k", b"v")
        for path in ("/k", "/_/status", "/none"):
            self.assertIn("origin", self.ask("GET", path).headers["vary"])
            self.assertNotIn("vary", Server().ask("GET", path).headers)


class AnyOrigin(SynchronousTestCase):
    """`--allowed-origins '*'`."""

    def setUp(self) -> None:
        self.server = Server(RestSettings(origins=Origins(["*", APP])))
        self.ask = self.server.ask

    def test_pages_of_any_origin_read_and_write_without_credentials(self) -> None:
        for origin in (OTHER, "null"):
            for method, path, status in (
                ("PUT", "/k", 204),
                ("GET", "/k", 200),
                ("OPTIONS", "/k", 204),
            ):
                reply = self.ask(method, path, b"v", Origin=origin)
                found = cors(reply)
                found.pop("expose-headers")
                self.assertEqual((reply.status, found), (status, {"origin": "*"}))
        self.assertEqual(cors(self.ask("GET", "/k", Origin=APP))["credentials"], "true")

    def test_a_post_requires_a_preflight(self) -> None:
        """Browsers send other types at once, with the secrets of their users."""
        body = b'{"then": [{"put": "/k", "value": "v"}]}'
        for kind, status in (
            ("text/plain", 403),
            ("text/plain; application/json", 403),
            ("", 403),
            ("application/json; charset=utf-8", 200),
        ):
            headers = {"Origin": OTHER, "Content_Type": kind}
            reply = self.ask("POST", "/_/txn", body, **headers)
            self.assertEqual(reply.status, status, kind)
            trusted = self.ask("POST", "/_/txn", body, **{**headers, "Origin": APP})
            self.assertEqual(trusted.status, 200)


class WithAccessControl(SynchronousTestCase):
    """A preflight has no credentials."""

    def test_preflight_and_refusal(self) -> None:
        server = Server(RestSettings(origins=Origins([APP])))
        server.guard = Guarded().guard
        asked = {"Access_Control_Request_Method": "PUT"}
        reply = server.ask("OPTIONS", "/k", None, Origin=APP, **asked)
        self.assertEqual((reply.status, cors(reply)["origin"]), (204, APP))
        refused = server.ask("PUT", "/k", b"v", Origin=APP)
        self.assertEqual((refused.status, cors(refused)["origin"]), (401, APP))


AllowedHostsSlowPath = slow_path(AllowedHosts)
AllowedOriginsSlowPath = slow_path(AllowedOrigins)
AnyOriginSlowPath = slow_path(AnyOrigin)
