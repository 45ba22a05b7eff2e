"""Transactions over HTTP."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.rest.handlers import transactions
from kvdb.api.rest.handlers.transaction_json import MAX_OPERATIONS
from kvdb.core.database import Unavailable
from kvdb.core.store.commands import Compact, Delete, GrantLease, Put
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import Reply, Server


class TransactionTests(SynchronousTestCase):
    """`POST /_/txn`."""

    def setUp(self) -> None:
        self.server = Server()
        self.database = self.server.database

    def put(self, key: bytes, value: bytes = b"v") -> int:
        outcome: Any = self.successResultOf(self.database.write(Put(key, value)))
        revision: int = outcome.revision
        return revision

    def ask(self, document: Any, **headers: str) -> Reply:
        body = json.dumps(document).encode()
        return self.server.ask("POST", "/_/txn", body, **headers)

    def txn(self, **document: Any) -> Any:
        reply = self.ask(document)
        self.assertEqual(reply.status, 200, reply.body)
        return json.loads(reply.body)

    def test_a_name_that_occurs_twice_is_refused(self) -> None:
        revision = self.put(b"/lock")
        body = b"""{"if": [{"key": "/lock", "exists": false}], "if": [],
                    "then": [{"put": "/lock", "value": "mine"}]}"""
        reply = self.server.ask("POST", "/_/txn", body)
        self.assertEqual(reply.status, 400)
        self.assertIn('"if" occurs twice', json.loads(reply.body)["detail"])
        self.assertEqual(self.database.store.revision, revision)

    def refusal(self, status: int = 400, **document: Any) -> str:
        before = self.database.store.revision
        reply = self.ask(document)
        self.assertEqual(reply.status, status, reply.body)
        self.assertEqual(self.database.store.revision, before)
        detail: str = json.loads(reply.body)["detail"]
        return detail

    def holds(self, **compare: Any) -> bool:
        """Whether a compare holds, in a read and in a write."""
        held: bool = self.txn(**{"if": [compare]})["succeeded"]
        change = {"put": "/held", "value": ""}
        written = self.txn(**{"if": [compare], "then": [change], "else": [change]})
        self.assertEqual(written["succeeded"], held, compare)
        return held

    def test_changes_have_one_revision(self) -> None:
        self.put(b"/b")
        self.put(b"/c/1")
        last = self.put(b"/c/2")
        found = self.txn(
            then=[
                {"put": "/a", "value": "1"},
                {"delete": "/b"},
                {"delete_prefix": "/c"},
                {"delete": "/missing"},
            ]
        )
        revision = last + 1
        self.assertEqual(
            found,
            {
                "revision": revision,
                "succeeded": True,
                "results": [
                    {"revision": revision},
                    {"deleted": 1},
                    {"deleted": 2},
                    {"deleted": 0},
                ],
            },
        )
        record = self.database.store.get(b"/a")
        assert record is not None
        self.assertEqual((record.value, record.mod_revision), (b"1", revision))
        self.assertIsNone(self.database.store.get(b"/c/1"))

    def test_compares(self) -> None:
        created = self.put(b"/a", b"one")
        changed = self.put(b"/a", b"two")
        self.assertTrue(self.holds(key="/a", revision=changed))
        self.assertFalse(self.holds(key="/a", revision=created))
        self.assertTrue(self.holds(key="/a", revision=created, relation="greater"))
        self.assertTrue(self.holds(key="/a", create_revision=created))
        self.assertTrue(self.holds(key="/a", version=2))
        self.assertTrue(self.holds(key="/a", version=3, relation="less"))
        self.assertTrue(self.holds(key="/a", value="two"))
        self.assertTrue(self.holds(key="/a", value_base64="dHdv"))
        self.assertFalse(self.holds(key="/a", value="two", relation="not_equal"))
        self.assertTrue(self.holds(key="/a", exists=True))
        self.assertFalse(self.holds(key="/a", exists=False))
        self.assertFalse(self.holds(key="/z", exists=True))
        self.assertTrue(self.holds(key="/z", exists=False))
        self.assertTrue(self.holds(key="/z", revision=0))
        self.assertFalse(self.holds(key="/z", value="", relation="not_equal"))
        self.assertTrue(self.holds(key="/a", lease="0"))
        self.database.write(GrantLease(2**64 - 5, 60))
        self.database.write(Put(b"/l", b"", lease=2**64 - 5))
        self.assertTrue(self.holds(key="/l", lease="fffffffffffffffb"))
        self.assertFalse(self.holds(key="/l", lease="0"))

    def test_compares_of_all_keys_with_a_prefix(self) -> None:
        self.assertTrue(self.holds(prefix="/p/", exists=False))
        self.assertFalse(self.holds(prefix="/p/", exists=True))
        self.put(b"/p/1")
        self.put(b"/p/2", b"w")
        self.assertTrue(self.holds(prefix="/p/", exists=True))
        self.assertFalse(self.holds(prefix="/p/", exists=False))
        self.assertFalse(self.holds(prefix="/p/", value="v"))
        self.assertTrue(self.holds(prefix="/p/", value="x", relation="less"))

    def test_the_other_branch(self) -> None:
        revision = self.put(b"/a", b"one")
        found = self.txn(
            **{
                "if": [{"key": "/a", "revision": revision - 1}],
                "then": [{"put": "/a", "value": "two"}],
                "else": [{"get": "/a"}],
            }
        )
        entry = {
            "key": "/a",
            "value": "one",
            "create_revision": revision,
            "mod_revision": revision,
            "version": 1,
        }
        self.assertEqual(
            found, {"revision": revision, "succeeded": False, "results": [entry]}
        )

    def test_gets_see_the_changes_before_them(self) -> None:
        first = self.put(b"/a", b"old")
        self.put(b"/b", b"old")
        self.put(b"/c", b"old")
        revision = self.database.store.revision + 1
        found = self.txn(
            then=[
                *({"get": key} for key in ("/a", "/b", "/c", "/new")),
                {"put": "/a", "value": "new"},
                {"delete": "/b"},
                {"put": "/new", "value": "new"},
                *({"get": key} for key in ("/a", "/b", "/c", "/new")),
            ]
        )["results"]
        before, after = found[:4], found[7:]
        self.assertEqual([e and e["value"] for e in before], ["old"] * 3 + [None])
        self.assertEqual([e and e["value"] for e in after], ["new", None, "old", "new"])
        changed, created = after[0], after[3]
        self.assertEqual(
            (changed["create_revision"], changed["mod_revision"], changed["version"]),
            (first, revision, 2),
        )
        self.assertEqual(
            (created["create_revision"], created["mod_revision"], created["version"]),
            (revision, revision, 1),
        )
        record = self.database.store.get(b"/a")
        assert record is not None
        self.assertEqual(record.version, 2, "as the store has it")

    def test_gets_do_not_see_later_commands_of_the_same_batch(self) -> None:
        self.put(b"/a", b"old")
        self.database.hold = True
        talk = self.server.connect()
        body = b'{"then": [{"get": "/a"}, {"put": "/b", "value": ""}]}'
        head = b"POST /_/txn HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n"
        talk.say(head % len(body) + body)
        outcome = self.database.outcomes[-1]
        self.put_held(b"/a", b"newer")
        self.database.held[0].callback(outcome)
        [reply] = talk.replies()
        self.assertEqual(json.loads(reply.body)["results"][0]["value"], "old")

    def put_held(self, key: bytes, value: bytes) -> None:
        self.database.write(Put(key, value))

    def test_a_transaction_that_only_reads_is_a_read(self) -> None:
        revision = self.put(b"/a")
        self.database.outcomes.clear()
        found = self.txn(then=[{"get": "/a"}, {"get": "/b"}])
        self.assertEqual(found["revision"], revision)
        self.assertEqual(found["results"][0]["value"], "v")
        self.assertIsNone(found["results"][1])
        self.assertEqual((self.database.outcomes, self.database.barriers), ([], 1))
        self.assertFalse(self.database.store.open_ranges, "the view is closed")
        self.database.failure = Unavailable("no leader")
        self.assertEqual(self.ask({"then": [{"get": "/a"}]}).status, 503)

    def test_idempotency(self) -> None:
        self.put(b"/a", b"old")
        document = {
            "if": [{"key": "/b", "exists": False}],
            "then": [{"get": "/a"}, {"put": "/b", "value": ""}, {"delete": "/a"}],
        }
        first = self.ask(document, Idempotency_Key="x")
        self.put(b"/a", b"newer")
        again = self.ask(document, Idempotency_Key="x")
        self.assertEqual(first.body, again.body)
        self.assertEqual(json.loads(again.body)["results"][0]["value"], "old")
        other = self.ask({"then": [{"delete": "/b"}]}, Idempotency_Key="x")
        self.assertEqual(other.status, 422)
        self.database.write(Compact(self.database.store.revision))
        late = json.loads(self.ask(document, Idempotency_Key="x").body)
        self.assertTrue(late["succeeded"])
        self.assertEqual(late["results"][0], {"key": "/a", "omitted": True})

    def test_values_in_a_response_are_bounded(self) -> None:
        self.patch(transactions, "MAX_READ_BYTES", 5)
        for key in (b"/a", b"/b", b"/c"):
            self.put(key, b"1234")
        gets = [{"get": key} for key in ("/a", "/b", "/c")]
        for more in ([], [{"put": "/d", "value": ""}]):
            found = self.txn(then=[*gets, *more])["results"]
            self.assertEqual([entry.get("value") for entry in found[:2]], ["1234"] * 2)
            self.assertEqual(found[2], {"key": "/c", "omitted": True})

    def test_leases(self) -> None:
        self.database.write(GrantLease(5, 60))
        self.txn(then=[{"put": "/a", "value": "", "lease": "5"}])
        self.assertEqual(self.database.store.keys_of_lease(5, b"", 9), [b"/a"])
        detail = self.refusal(404, then=[{"put": "/a", "value": "", "lease": "6"}])
        self.assertIn("lease not found", detail)

    def test_binary_keys_and_values(self) -> None:
        self.txn(then=[{"put_base64": "L/8=", "value_base64": "/wA="}])
        record = self.database.store.get(b"/\xff")
        assert record is not None
        self.assertEqual(record.value, b"\xff\0")
        [entry] = self.txn(then=[{"get_base64": "L/8="}])["results"]
        self.assertEqual((entry["key_base64"], entry["value_base64"]), ("L/8=", "/wA="))
        self.txn(then=[{"delete_base64": "L/8="}])
        self.assertIsNone(self.database.store.get(b"/\xff"))

    def test_refusals_change_nothing(self) -> None:
        change = {"put": "/a", "value": ""}
        self.assertIn("twice", self.refusal(422, then=[change, change]))
        limit_deletions(self.patch, 10)
        for number in range(11):
            self.put(b"/many/%d" % number)
        detail = self.refusal(422, then=[change, {"delete_prefix": "/many/"}])
        self.assertIn("deletes more than 100000 keys", detail)

    def test_errors_name_the_item(self) -> None:
        put = {"put": "/a", "value": ""}
        for document, detail in (
            ({"when": []}, "unknown field 'when'"),
            ({"then": {}}, "then must be a list"),
            ({"then": ["x"]}, "then, item 1: not a JSON object"),
            ({"then": [put, {}]}, "then, item 2: requires one of put, delete, "),
            ({"then": [{**put, "get": "/b"}]}, "then, item 1: requires one of put"),
            ({"else": [{"put": "/a"}]}, "else, item 1: a put requires a value"),
            ({"then": [{**put, "vlaue": 1}]}, "then, item 1: unknown field 'vlaue'"),
            ({"then": [{**put, "lease": 5}]}, "lease must be the id of a lease"),
            ({"then": [{**put, "lease": "x"}]}, "'x' is not a valid lease id"),
            ({"then": [{"put": "", "value": ""}]}, "put is empty"),
            ({"then": [{"delete_prefix": ""}]}, "delete_prefix is empty"),
            ({"if": [{"key": "", "exists": True}]}, "key is empty"),
            ({"then": [{"put": 5, "value": ""}]}, "put must be text"),
            ({"then": [{"get_base64": "?"}]}, "get_base64 is not valid Base64"),
            ({"if": [{"revision": 1}]}, "if, item 1: requires key or prefix"),
            ({"if": [{"key": "/a"}]}, "if, item 1: requires one condition"),
            ({"if": [{"key": "/a", "size": 1}]}, "if, item 1: unknown field 'size'"),
            ({"if": [{"key": "/a", "value": None}]}, "value must be text"),
            ({"if": [{"key": "/a", "version": -1}]}, "version must be a number"),
            ({"if": [{"key": "/a", "version": True}]}, "version must be a number"),
            ({"if": [{"key": "/a", "exists": 1}]}, "exists must be true or false"),
            ({"if": [{"key": "/a", "value": "", "relation": "="}]}, "relation must"),
            ({"then": [put] * (MAX_OPERATIONS + 1)}, "then has more than 128 items"),
        ):
            self.assertIn(detail, self.refusal(**document))
        self.assertEqual(self.server.ask("POST", "/_/txn", b"[]").status, 400)
        long = {"put": "/" + "k" * 4096, "value": ""}
        self.assertIn("4097 bytes", self.refusal(414, then=[long]))
        long = {"put": "/a", "value": "v" * ((1 << 20) + 1)}
        self.assertIn("1048577 bytes", self.refusal(413, then=[long]))

    def test_a_value_of_any_length_in_base64(self) -> None:
        self.txn(then=[{"put": "/a", "value_base64": "A" * 4 * ((1 << 20) // 3)}])

    @pytest.mark.slow
    @settings(max_examples=200, deadline=None)
    @given(
        st.recursive(
            st.none() | st.booleans() | st.integers() | st.text(max_size=4),
            lambda inner: (
                st.lists(inner, max_size=3)
                | st.dictionaries(
                    st.sampled_from(
                        [
                            "if",
                            "then",
                            "else",
                            "key",
                            "prefix",
                            "value",
                            "value_base64",
                            "relation",
                            "exists",
                            "lease",
                            "version",
                            "put",
                            "put_base64",
                            "get",
                            "delete",
                            "delete_prefix",
                        ]
                    ),
                    inner | st.just("/a"),
                    max_size=4,
                )
            ),
            max_leaves=12,
        )
    )
    def test_any_json_gets_a_response(self, document: Any) -> None:
        self.assertIn(self.ask(document).status, (200, 400, 404, 422))
        self.flushLoggedErrors()
        self.database.write(Delete(b"/a"))
