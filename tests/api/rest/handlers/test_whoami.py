"""Who a client is, over HTTP."""

from __future__ import annotations

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.core.access.guard import Guard
from kvdb.core.store.access.account_change import KeyRight
from tests.api.rest.credentials import authorization
from tests.support.access_files import Guarded
from tests.support.accounts import enable_accounts
from tests.support.local_database import Server

NOTHING = {"read": [], "write": [], "admin": False, "metrics": False}


class WhoamiTests(SynchronousTestCase):
    """`GET /_/whoami`."""

    def ask(self, server: Server, role: str = "anonymous") -> Any:
        reply = server.ask("GET", "/_/whoami", None, **authorization(role))
        self.assertEqual(reply.status, 200, reply.body)
        return json.loads(reply.body)

    def test_without_access_control(self) -> None:
        everything = [{"prefix": ""}]
        expected = {"read": everything, "write": everything}
        flags = {"user": None, "admin": True, "metrics": True}
        self.assertEqual(self.ask(Server()), {**flags, **expected})

    def test_users_of_the_access_file(self) -> None:
        server = Server(guard=Guarded().guard)
        app = [{"prefix": "/app/"}]
        for role, rights in (
            ("reader", {"read": app}),
            ("writer", {"write": app}),
            ("admin", {"admin": True}),
            ("no-roles", {}),
        ):
            self.assertEqual(
                self.ask(server, role), {"user": role, **NOTHING, **rights}
            )

    def test_ranges_of_accounts(self) -> None:
        guarded = Guarded()
        server = Server(
            guard=Guard(
                None, guarded.clock, guarded.beside.run, bytes, revoked=lambda why: None
            )
        )
        ranges = [with_prefix(b"/\xff/"), one_key(b"k"), KeyRange(b"a", b"c")]
        grants = {"reader": [(KeyRight.READ, one) for one in ranges]}
        enable_accounts(server.database, grants)
        found = self.ask(server, "reader")["read"]
        for one in (
            {"key": "k"},
            {"start": "a", "end": "c"},
            {"prefix_base64": "L/8v"},
        ):
            self.assertIn(one, found)
        self.assertEqual(len(found), 3)
