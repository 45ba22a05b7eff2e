"""Pages of keys over HTTP."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.rest.handlers import listing
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.core.database import Unavailable
from kvdb.core.store.commands import Compact, Delete, Put
from kvdb.core.store.ranges.range_view import RangeView
from kvdb.core.store.store import Store
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import Server


class ListingTests(SynchronousTestCase):
    """`GET /_/kv`."""

    def setUp(self) -> None:
        self.server = Server()

    def put(self, *keys: bytes, value: bytes = b"v") -> None:
        for key in keys:
            self.server.database.write(Put(key, value))

    def page(self, query: str = "") -> Any:
        reply = self.server.ask("GET", "/_/kv" + query)
        self.assertEqual(reply.status, 200, reply.body)
        self.assertEqual(reply.headers["content-type"], "application/json")
        return json.loads(reply.body)

    def test_keys_are_ordered_and_have_revisions(self) -> None:
        self.put(b"/b", b"/a", b"/a")
        self.assertEqual(
            self.page(),
            {
                "revision": 4,
                "keys": [
                    {
                        "key": "/a",
                        "value": "v",
                        "create_revision": 3,
                        "mod_revision": 4,
                        "version": 2,
                    },
                    {
                        "key": "/b",
                        "value": "v",
                        "create_revision": 2,
                        "mod_revision": 2,
                        "version": 1,
                    },
                ],
                "next": None,
            },
        )

    def test_paging(self) -> None:
        keys = [b"/k%02d" % number for number in range(25)]
        self.put(*keys)
        found, query, pages = [], "?limit=10", 0
        while True:
            page = self.page(query)
            pages += 1
            found += [entry["key"] for entry in page["keys"]]
            if page["next"] is None:
                break
            query = "?limit=10&start=" + quote(page["next"])
        self.assertEqual(found, [key.decode() for key in keys])
        self.assertEqual(pages, 3)

    def test_prefix(self) -> None:
        self.put(b"/a", b"/a/1", b"/a/\xff", b"/a0", b"/b")
        keys = self.page("?prefix=/a/")["keys"]
        self.assertEqual([entry.get("key") for entry in keys], ["/a/1", None])
        self.assertEqual(keys[1]["key_base64"], "L2Ev/w==")

    def test_start_before_the_prefix(self) -> None:
        self.put(b"/a", b"/b", b"/c")
        keys = self.page("?prefix=/b&start=/a")["keys"]
        self.assertEqual([entry["key"] for entry in keys], ["/b"])

    def test_binary_keys_and_values_are_base64(self) -> None:
        self.put(b"/a", value=b"\xff\x00")
        self.put(b"/\xff")
        page = self.page("?limit=1")
        self.assertEqual(page["keys"][0]["value_base64"], "/wA=")
        self.assertEqual(page["next_base64"], "L/8=")
        self.assertNotIn("next", page)
        rest = self.page("?start=/%FF")
        self.assertEqual(rest["keys"][0]["key_base64"], "L/8=")

    def test_without_values(self) -> None:
        self.put(b"/a")
        [entry] = self.page("?keys_only=true")["keys"]
        self.assertEqual(
            sorted(entry), ["create_revision", "key", "mod_revision", "version"]
        )

    def test_a_page_is_bounded_in_bytes(self) -> None:
        self.patch(listing, "MAX_PAGE_BYTES", 1000)
        self.put(b"/a", b"/b", b"/c", value=b"x" * 400)
        self.put(b"/d", b"/e", value=b"x" * 2000)
        first = self.page()
        self.assertEqual([e["key"] for e in first["keys"]], ["/a", "/b"])
        second = self.page("?start=" + first["next"])
        self.assertEqual([e["key"] for e in second["keys"]], ["/c"])
        third = self.page("?start=" + second["next"])
        self.assertEqual([e["key"] for e in third["keys"]], ["/d"])
        self.assertEqual(len(self.page("?keys_only=true")["keys"]), 5)

    def test_reads_per_page_are_bounded(self) -> None:
        """Even if only keys are requested, as values are stored with them."""
        self.patch(listing, "MAX_READ_BYTES", 1000)
        self.put(*[b"/%02d" % number for number in range(20)], value=b"x" * 400)
        read: list[bytes] = []
        plain = Store.read

        def counted(store: Store, *bounds: Any) -> Any:
            part = plain(store, *bounds)
            read.extend(key for key, _ in part.found())
            return part

        self.patch(Store, "read", counted)
        self.patch(listing, "_PART_BYTES", 1)
        page = self.page("?keys_only=true")
        self.assertEqual([e["key"] for e in page["keys"]], ["/00", "/01"])
        self.assertEqual(page["next"], "/02")
        self.assertEqual(read, [b"/00", b"/01", b"/02"])

    def test_lists_at_a_revision(self) -> None:
        self.put(b"/a", b"/b", value=b"old")
        revision = self.server.database.store.revision
        self.put(b"/a", b"/c", value=b"new")
        self.server.database.write(Delete(b"/b"))
        page = self.page(f"?revision={revision}")
        self.assertEqual(page["revision"], revision)
        found = [(entry["key"], entry["value"]) for entry in page["keys"]]
        self.assertEqual(found, [("/a", "old"), ("/b", "old")])
        page = self.page(f"?revision={revision}&limit=1&keys_only=true")
        self.assertEqual(page["next"], "/b")
        self.assertNotIn("value", page["keys"][0])
        page = self.page(f"?revision={revision}&start=/b")
        self.assertEqual([entry["key"] for entry in page["keys"]], ["/b"])
        future = self.server.ask("GET", f"/_/kv?revision={revision + 9}")
        self.assertEqual(future.status, 400)
        self.server.database.write(Compact(revision + 1))
        late = self.server.ask("GET", f"/_/kv?revision={revision}")
        self.assertEqual(late.status, 410)
        self.assertFalse(self.server.database.store.open_ranges, "all views are closed")

    def test_reverse(self) -> None:
        keys = [b"/k%02d" % number for number in range(25)]
        self.put(b"/a", *keys, b"/z")
        found, query = [], "?prefix=/k&reverse=true&limit=10"
        page = self.page(query)
        while True:
            found += [entry["key"].encode() for entry in page["keys"]]
            if page["next"] is None:
                break
            page = self.page(f"{query}&start={page['next']}")
        self.assertEqual(found, keys[::-1])
        outside = self.page("?prefix=/k&reverse=true&start=/a")
        self.assertEqual(outside["keys"], [])
        self.patch(listing, "MAX_PAGE_BYTES", 100)
        self.put(b"/k23", b"/k24", value=b"x" * 60)
        page = self.page(query)
        self.assertEqual([entry["key"] for entry in page["keys"]], ["/k24"])
        self.assertEqual(page["next"], "/k23")
        self.assertEqual(len(self.page(query + "&keys_only=true")["keys"]), 2)

    def test_folded_keys(self) -> None:
        self.put(b"/a", b"/a/1", b"/a/2/x", b"/a/2/y", b"/a0", b"/b/", b"/c//d", b"e")
        page = self.page("?prefix=/&delimiter=/")
        self.assertEqual([one["key"] for one in page["keys"]], ["/a", "/a0"])
        self.assertEqual(page["keys"][0]["value"], "v")
        self.assertEqual(
            page["prefixes"],
            [
                {"prefix": "/a/", "count": 3, "more": False},
                {"prefix": "/b/", "count": 1, "more": False},
                {"prefix": "/c/", "count": 1, "more": False},
            ],
        )
        page = self.page("?delimiter=/&keys_only=true")
        self.assertEqual([one["prefix"] for one in page["prefixes"]], ["/"])
        self.assertEqual([one["key"] for one in page["keys"]], ["e"])
        self.assertNotIn("value", page["keys"][0])
        page = self.page("?prefix=/a/2&delimiter=/")
        self.assertEqual([one["prefix"] for one in page["prefixes"]], ["/a/2/"])
        self.assertNotIn("prefixes", self.page("?prefix=/"))
        for query in ("?delimiter=", "?delimiter=/&reverse=true"):
            self.assertEqual(self.server.ask("GET", "/_/kv" + query).status, 400)

    def test_pages_of_folded_keys(self) -> None:
        keys = [b"/%02d/%d" % (number, of) for number in range(9) for of in range(3)]
        self.put(*keys, b"/03", b"/07x")
        found, query, pages = [], "?prefix=/&delimiter=/&limit=4", 0
        page = self.page(query)
        while True:
            pages += 1
            found += [one["key"] for one in page["keys"]]
            found += [one["prefix"] for one in page["prefixes"]]
            self.assertEqual({one["count"] for one in page["prefixes"]}, {3})
            if page["next"] is None:
                break
            page = self.page(f"{query}&start={page['next']}")
        self.assertEqual(pages, 3)
        expected = [f"/{number:02}/" for number in range(9)] + ["/03", "/07x"]
        self.assertEqual(sorted(found), sorted(expected))

    def test_folded_keys_at_a_revision(self) -> None:
        self.put(b"/a/1", b"/a/2", b"/b")
        revision = self.server.database.store.revision
        self.put(b"/a/3", b"/c/1")
        self.server.database.write(Delete(b"/a/1"))
        page = self.page(f"?prefix=/&delimiter=/&revision={revision}")
        [folded] = page["prefixes"]
        self.assertEqual(folded, {"prefix": "/a/", "count": 2, "more": False})
        self.assertEqual([one["key"] for one in page["keys"]], ["/b"])

    def test_reads_for_folded_keys_are_bounded(self) -> None:
        """Whatever the number of keys and the size of their values."""
        self.put(*[b"/a/%04d" % number for number in range(2000)])
        read: list[bytes] = []
        plain = RangeView.scan

        def counted(view: RangeView, keys: KeyRange) -> Iterator[Any]:
            for key, record in plain(view, keys):
                read.append(key)
                yield key, record

        self.patch(RangeView, "scan", counted)
        [folded] = self.page("?prefix=/&delimiter=/")["prefixes"]
        self.assertEqual(folded, {"prefix": "/a/", "count": 2000, "more": False})
        self.put(*[b"/b/%04d" % number for number in range(9)], value=b"x" * 900_000)
        one, two = self.page("?prefix=/&delimiter=/")["prefixes"]
        self.assertEqual((one["count"], two["count"]), (2000, 9))
        self.assertEqual(read, [b"/a/0000", b"/a/0000", b"/b/0000"])

    def test_counts(self) -> None:
        self.put(*[b"/k/%d" % number for number in range(100)], b"/l")
        revision = self.server.database.store.revision
        self.server.database.write(Delete(b"/k/1"))
        self.assertEqual(
            self.page("?prefix=/k/&count_only=true"),
            {"revision": revision + 1, "count": 99},
        )
        found = self.page(f"?count_only=true&revision={revision}")
        self.assertEqual(found["count"], 101)
        reply = self.server.ask("GET", "/_/kv?count_only=true&limit=5")
        self.assertEqual(reply.status, 400)

    def delete(self, query: str, **headers: str) -> Any:
        reply = self.server.ask("DELETE", "/_/kv" + query, None, **headers)
        self.assertEqual(reply.status, 200, reply.body)
        return json.loads(reply.body)

    def test_deletion_by_prefix(self) -> None:
        self.put(b"/app", b"/app/1", b"/apple", b"/b")
        revision = self.server.database.store.revision
        refused = self.server.ask("DELETE", "/_/kv")
        self.assertEqual(refused.status, 400)
        self.assertIn(b"prefix of the keys to delete is required", refused.body)
        more = {"Idempotency_Key": "x"}
        expected = {"revision": revision + 1, "deleted": 1}
        self.assertEqual(self.delete("?prefix=/app/", **more), expected)
        self.put(b"/app/1")
        self.assertEqual(self.delete("?prefix=/app/", **more), expected)
        other = self.server.ask("DELETE", "/_/kv?prefix=/b", None, **more)
        self.assertEqual(other.status, 422)
        self.assertEqual(self.delete("?prefix=/app")["deleted"], 3, "as typed")
        self.assertEqual(self.delete("?prefix=/")["deleted"], 1)
        self.assertEqual(self.delete("?prefix=/")["deleted"], 0)

    def test_deletion_of_many_keys(self) -> None:
        limit_deletions(self.patch, 10)
        self.put(*[b"/%d" % number for number in range(19)])
        found = self.delete("?prefix=/")
        self.assertEqual(found["deleted"], 19)
        self.assertEqual(found["revision"], self.server.database.store.revision)

    def test_a_bare_plus_deletes_nothing(self) -> None:
        """It would mean a space."""
        keys = [b"/a+b/1", b"/a b/1"]
        for key in keys:
            self.server.database.write(Put(key, b""))
        for method, status in (("DELETE", 400), ("GET", 200)):
            reply = self.server.ask(method, "/_/kv?prefix=/a+b/")
            self.assertEqual(reply.status, status)
        self.assertEqual(
            [self.server.database.store.get(key) is None for key in keys], [0, 0]
        )
        self.assertEqual(self.delete("?prefix=/a%2Bb/")["deleted"], 1)
        self.assertIsNone(self.server.database.store.get(keys[0]))
        self.assertEqual(self.delete("?prefix=/a%20b/")["deleted"], 1)

    def test_an_empty_prefix_deletes_nothing(self) -> None:
        self.put(b"/a", b"a")
        for query in ("", "?prefix="):
            reply = self.server.ask("DELETE", "/_/kv" + query)
            self.assertEqual(reply.status, 400)
            self.assertIn(b"prefix of the keys to delete is required", reply.body)
        self.assertEqual(self.delete("?prefix=a")["deleted"], 1)
        self.assertEqual([one["key"] for one in self.page()["keys"]], ["/a"])

    def test_keys_without_a_slash(self) -> None:
        self.put(b"/a", b"a", b"b")
        for query, keys in (
            ("", ["/a", "a", "b"]),
            ("?prefix=", ["/a", "a", "b"]),
            ("?prefix=/", ["/a"]),
            ("?prefix=a", ["a"]),
            ("?start=a", ["a", "b"]),
            ("?reverse=true&start=a", ["a", "/a"]),
        ):
            found = [one["key"] for one in self.page(query)["keys"]]
            self.assertEqual(found, keys, query)

    def test_an_empty_store(self) -> None:
        self.assertEqual(self.page(), {"revision": 1, "keys": [], "next": None})

    def test_linearizable_by_default(self) -> None:
        self.page("?consistency=stale")
        self.assertEqual(self.server.database.barriers, 0)
        self.page()
        self.assertEqual(self.server.database.barriers, 1)
        self.server.database.failure = Unavailable("no leader")
        self.assertEqual(self.server.ask("GET", "/_/kv").status, 503)

    def test_errors(self) -> None:
        for query, detail in (
            ("?limit=0", "limit must be a number from 1 to 1000"),
            ("?limit=x", "limit must be a number from 1 to 1000"),
            ("?keys_only=yes", "keys_only must be true or false"),
            ("?bogus=1", "unknown query parameter 'bogus'"),
            ("?limit=1&limit=2", "query parameter 'limit' is given more than once"),
            ("?consistency=x", "consistency must be linearizable or stale"),
        ):
            reply = self.server.ask("GET", "/_/kv" + query)
            self.assertEqual(
                (reply.status, json.loads(reply.body)["detail"]), (400, detail)
            )
        long = self.server.ask("GET", "/_/kv?prefix=/" + "x" * 5000)
        self.assertEqual(long.status, 414)

    def test_other_methods_are_refused(self) -> None:
        for method in ("POST", "PATCH"):
            reply = self.server.ask(method, "/_/kv")
            self.assertEqual(reply.status, 405)
            self.assertEqual(reply.headers["allow"], "delete, get, head, options")
        self.assertEqual(self.server.ask("PUT", "/_/kv").status, 409)
        self.assertEqual(self.server.ask("HEAD", "/_/kv").status, 200)

    @settings(max_examples=200)
    @given(
        st.binary(max_size=4).map(lambda tail: b"/" + tail),
        st.binary(max_size=6).map(lambda tail: b"/" + tail),
    )
    def test_end_of_a_prefix(self, prefix: bytes, key: bytes) -> None:
        self.assertEqual(
            key in with_prefix(prefix), key.startswith(prefix), (prefix, key)
        )
