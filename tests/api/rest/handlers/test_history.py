"""The changes of a key over HTTP."""

from __future__ import annotations

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.rest.handlers import history
from kvdb.core.store.commands import Compact, Delete, Put
from tests.support.local_database import Server


class HistoryTests(SynchronousTestCase):
    """`GET /_/history`."""

    def setUp(self) -> None:
        self.server = Server()
        database = self.server.database
        database.time_ms = 1500
        for command in (  # revisions 2 to 7
            Put(b"/k", b"one"),
            Put(b"/other", b"x"),
            Put(b"/k", b"\xff"),
            Delete(b"/k"),
            Put(b"/k/below", b"x"),
            Put(b"/k", b"three"),
        ):
            database.write(command)

    def page(self, query: str = "") -> Any:
        reply = self.server.ask("GET", "/_/history?key=/k" + query)
        self.assertEqual(reply.status, 200, reply.body)
        return json.loads(reply.body)

    def revisions(self, query: str = "") -> list[int]:
        return [change["revision"] for change in self.page(query)["changes"]]

    def test_changes_are_newest_first(self) -> None:
        page = self.page()
        self.assertEqual((page["revision"], page["next"]), (7, None))
        three, gone, two, one = page["changes"]
        self.assertEqual(
            three,
            {
                "revision": 7,
                "time": 1.5,
                "value": "three",
                "create_revision": 7,
                "version": 1,
            },
        )
        self.assertEqual(gone, {"revision": 5, "time": 1.5, "deleted": True})
        self.assertEqual((two["value_base64"], two["version"]), ("/w==", 2))
        self.assertEqual((one["revision"], one["value"]), (2, "one"))

    def test_a_change_from_etcd_has_no_time(self) -> None:
        self.server.database.time_ms = 0
        self.server.database.write(Put(b"/k", b"restored"))
        self.assertIsNone(self.page()["changes"][0]["time"])

    def test_pages(self) -> None:
        page = self.page("&limit=2&keys_only=true")
        self.assertNotIn("value", page["changes"][0])
        self.assertEqual(page["next"], 5)
        self.assertEqual(self.revisions("&before=5"), [4, 2])
        self.assertEqual(self.page("&limit=4")["next"], None)
        self.patch(history, "MAX_PAGE_BYTES", 5)
        self.assertEqual(self.revisions(), [7, 5])

    def test_compacted_changes(self) -> None:
        for compacted, left, times in (
            (3, [7, 5, 4, 2], [1.5, 1.5, 1.5, None]),
            (4, [7, 5, 4], [1.5, 1.5, 1.5]),
            (5, [7, 5], [1.5, 1.5]),
            (6, [7], [1.5]),
            (7, [7], [1.5]),
        ):
            self.server.database.write(Compact(compacted))
            changes = self.page()["changes"]
            self.assertEqual([one["revision"] for one in changes], left, compacted)
            self.assertEqual([one["time"] for one in changes], times, compacted)
            while self.server.database.store.compact_slice(1):
                pass
            self.assertEqual(self.page()["changes"], changes, "swept or not")

    def test_an_unknown_key(self) -> None:
        reply = self.server.ask("GET", "/_/history?key=/never")
        self.assertEqual(json.loads(reply.body)["changes"], [])

    def test_errors(self) -> None:
        for query in ("", "?key=", "?key=/k&before=0", "?key=/k&x=1", "?prefix=/k"):
            reply = self.server.ask("GET", "/_/history" + query)
            self.assertEqual((query, reply.status), (query, 400))


class RevisionAtTests(SynchronousTestCase):
    """`GET /_/revision`."""

    def setUp(self) -> None:
        self.server = Server()

    def write_at(self, *times_ms: int) -> None:
        for time_ms in times_ms:
            self.server.database.time_ms = time_ms
            self.server.database.write(Put(b"/k", b""))

    def at(self, time: object) -> Any:
        """The revision at `time`, or the status of the refusal as text."""
        reply = self.server.ask("GET", f"/_/revision?time={time}")
        if reply.status != 200:
            return str(reply.status)
        return json.loads(reply.body)["revision"]

    def test_the_newest_revision_at_or_before_the_time(self) -> None:
        self.assertEqual(self.at(5), 1)
        self.write_at(1000, 2500, 2500, 4000)
        times = 0, 0.999, 1, 2.4999, 2.5, 3, 4, 10**11
        self.assertEqual([self.at(time) for time in times], [1, 1, 2, 2, 4, 4, 5, 5])

    def test_a_time_that_a_wrong_clock_leaves_ambiguous(self) -> None:
        self.write_at(100_000, 120_000, 10_000, 130_000, 140_000)
        self.assertEqual((self.at(110), self.at(135)), ("409", 5))

    def test_compacted_times(self) -> None:
        self.write_at(1000, 2000, 3000)
        for revision in (2, 3, 4):
            self.server.database.write(Compact(revision))
            self.assertEqual(self.at(revision - 1), revision)
            self.assertEqual(self.at(revision - 1.5), "410")

    def test_unknown_times_are_not_guessed(self) -> None:
        self.write_at(0, 0, 3000)
        self.assertEqual((self.at(2), self.at(3)), ("410", 4))

    def test_invalid_times(self) -> None:
        for time in ("", "-1", "nan", "1e3", "1.", "9" * 13):
            self.assertEqual(self.at(time), "400")
