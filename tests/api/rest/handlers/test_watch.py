"""Watches over HTTP, as Server-Sent Events."""

from __future__ import annotations

import json
from typing import Any

from attrs import define, field
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.http import streaming
from kvdb.core.database import Unavailable
from kvdb.core.node import watches
from kvdb.core.store.commands import Compact, Delete, Put
from tests.support.local_database import Conversation, Server


@define
class Viewer:
    """A client that watches, and parses the events received."""

    talk: Conversation
    head: bytes = b""
    _body: bytes = b""
    ended: bool = field(default=False, init=False)

    def read(self) -> list[tuple[str, str, Any]]:
        """The events since the last call: name, id, and data without the name."""
        data = self.talk.transport.value()
        self.talk.transport.clear()
        if not self.head:
            self.head, _, data = data.partition(b"\r\n\r\n")
        while data:
            size, _, data = data.partition(b"\r\n")
            length = int(size, 16)
            self._body += data[:length]
            assert data[length : length + 2] == b"\r\n", data
            data = data[length + 2 :]
            self.ended = self.ended or not length
        *events, self._body = self._body.split(b"\n\n")
        found = []
        for event in events:
            lines = dict(line.split(": ", 1) for line in event.decode().split("\n"))
            fields = json.loads(lines["data"])
            assert fields.pop("event") == lines["event"]
            found.append((lines["event"], lines.get("id", ""), fields))
        return found


class WatchingTests(SynchronousTestCase):
    """`GET /_/watch`."""

    def setUp(self) -> None:
        self.server = Server()
        self.database = self.server.database

    def put(self, key: bytes, value: bytes = b"v") -> None:
        self.database.write(Put(key, value))

    def watch(self, query: str = "", *headers: bytes) -> Viewer:
        talk = self.server.connect()
        lines = [
            b"GET /_/watch" + query.encode() + b" HTTP/1.1",
            b"Host: node",
            *headers,
        ]
        talk.say(b"\r\n".join(lines) + b"\r\n\r\n")
        return Viewer(talk)

    def test_live_events(self) -> None:
        self.put(b"/a")
        viewer = self.watch("?prefix=/a")
        self.assertEqual(viewer.read(), [("ready", "2", {"revision": 2})])
        self.assertIn(b"Content-Type: text/event-stream", viewer.head)
        self.assertIn(b"Cache-Control: no-store", viewer.head)
        self.put(b"/a", b"\xff")
        self.put(b"/b")
        self.database.write(Delete(b"/a"))
        self.assertEqual(
            viewer.read(),
            [
                (
                    "put",
                    "3",
                    {
                        "key": "/a",
                        "value_base64": "/w==",
                        "revision": 3,
                        "create_revision": 2,
                        "version": 2,
                        "previous_revision": 2,
                        "time": 0.0,
                    },
                ),
                (
                    "delete",
                    "5",
                    {"key": "/a", "revision": 5, "previous_revision": 3, "time": 0.0},
                ),
            ],
        )

    def test_previous_values(self) -> None:
        self.put(b"/a", b"one")
        viewers = [self.watch("?prefix=/a&previous=true"), self.watch("?prefix=/a")]
        self.put(b"/a", b"\xff")
        self.database.write(Delete(b"/a"))
        self.put(b"/a")
        told = viewers[0].read()[1:]
        before = [
            {name: data[name] for name in data if name.startswith("previous_value")}
            for _, _, data in told
        ]
        self.assertEqual(
            before,
            [
                {"previous_value": "one"},
                {"previous_value_base64": "/w=="},
                {"previous_value": None},
            ],
        )
        plain = viewers[1].read()[1:]
        for (name, place, whole), value in zip(told, before, strict=True):
            data = {key: whole[key] for key in whole if key not in value}
            self.assertIn((name, place, data), plain)
        again = self.watch("?prefix=/a&previous=true&since=2")
        self.server.clock.advance(0)
        self.assertEqual(again.read()[1:], told, "from history as when it happened")
        refused = self.server.ask("GET", "/_/watch?previous=yes")
        self.assertEqual(refused.status, 400)

    def test_without_values(self) -> None:
        viewers = [self.watch("?keys_only=true"), self.watch()]
        self.put(b"/a", b"one")
        self.database.write(Delete(b"/a"))
        bare, whole = (viewer.read()[1:] for viewer in viewers)
        self.assertEqual(whole[0][2].pop("value"), "one")
        self.assertEqual(bare, whole)
        refused = self.server.ask("GET", "/_/watch?keys_only=true&previous=true")
        self.assertEqual(refused.status, 400)

    def test_from_a_past_revision(self) -> None:
        for number in range(4):
            self.put(b"/%d" % number)
        for viewer in (
            self.watch("?since=3"),
            self.watch("", b"Last-Event-ID: 3"),
            self.watch("?since=0", b"Last-Event-ID: 3"),
        ):
            self.server.clock.advance(0)
            self.put(b"/new")
            events = viewer.read()
            self.assertEqual(events[0][:2], ("ready", "3"))
            self.assertEqual([event[1] for event in events[1:3]], ["4", "5"])
            self.assertEqual(events[-1][2]["key"], "/new")

    def test_one_key(self) -> None:
        viewer = self.watch("?key=/a%2Fb")
        for key in (b"/a/b", b"/a/b/c", b"/a"):
            self.put(key)
        self.assertEqual([event[1] for event in viewer.read()], ["1", "2"])

    def test_compacted_changes_get_410(self) -> None:
        for _ in range(3):
            self.put(b"/a")
        self.database.write(Compact(3))
        reply = self.server.ask("GET", "/_/watch?since=1")
        self.assertEqual(reply.status, 410)
        self.assertIn(b"history begins at 3", reply.body)
        viewer = self.watch("?since=2")
        self.server.clock.advance(0)
        self.assertEqual([event[1] for event in viewer.read()], ["2", "3", "4"])

    def test_a_slow_reader_continues_from_history(self) -> None:
        viewer = self.watch()
        viewer.talk.protocol.pauseProducing()
        for _ in range(3):
            self.put(b"/a")
        self.assertEqual([event[0] for event in viewer.read()], ["ready"])
        viewer.talk.protocol.resumeProducing()
        self.server.clock.advance(0)
        self.assertEqual([event[1] for event in viewer.read()], ["2", "3", "4"])

    def test_a_slow_reader_behind_compaction_is_ended(self) -> None:
        viewer = self.watch()
        viewer.talk.protocol.pauseProducing()
        for _ in range(3):
            self.put(b"/a")
        self.database.write(Compact(3))
        self.database.store.compact_slice(100)
        viewer.talk.protocol.resumeProducing()
        self.server.clock.advance(0)
        name, place, problem = viewer.read()[-1]
        self.assertEqual((name, place, problem["status"]), ("end", "", 410))
        self.assertIn("watch from the list's revision", problem["hint"])
        self.assertTrue(viewer.ended)
        self.assertTrue(viewer.talk.transport.disconnecting)

    def test_a_stalled_reader_stays_connected(self) -> None:
        viewer = self.watch()
        viewer.talk.protocol.pauseProducing()
        self.put(b"/a")
        for _ in range(200):
            self.server.clock.advance(10)
            self.database.watches.ticked(True, 3)
        transport = viewer.talk.transport
        self.assertFalse(transport.disconnecting or transport.disconnected)
        viewer.talk.protocol.resumeProducing()
        self.server.clock.advance(0)
        self.assertEqual([name for name, _, _ in viewer.read()], ["ready", "put"])

    def test_a_stalled_reader_is_disconnected_after_the_end(self) -> None:
        viewer = self.watch()
        viewer.talk.protocol.pauseProducing()
        self.database.watches.end_all(Unavailable("this member is behind"))
        self.assertEqual(viewer.read()[-1][0], "end")
        self.assertFalse(viewer.talk.transport.disconnected)
        self.server.clock.advance(streaming.STREAM_LINGER_SECONDS)
        self.assertTrue(viewer.talk.transport.disconnected)

    def test_a_disconnect_ends_the_watch(self) -> None:
        viewer = self.watch()
        self.assertEqual(len(self.database.watches), 1)
        viewer.talk.hang_up()
        self.assertEqual(len(self.database.watches), 0)

    def test_a_disconnect_before_the_start(self) -> None:
        self.database.hold = True
        viewer = self.watch()
        viewer.talk.hang_up()
        self.assertEqual(len(self.database.watches), 0)

    def test_progress(self) -> None:
        viewer = self.watch("?key=/quiet")
        self.put(b"/a")
        self.server.clock.advance(watches.PROGRESS_SECONDS)
        self.database.watches.ticked(True, 3)
        self.assertEqual(viewer.read()[-1], ("progress", "2", {"revision": 2}))

    def test_the_end_event_has_the_reason(self) -> None:
        viewer = self.watch()
        self.database.watches.end_all(Unavailable("this member stops", "Go elsewhere."))
        name, place, problem = viewer.read()[-1]
        self.assertEqual((name, place), ("end", ""))
        self.assertEqual(
            (problem["status"], problem["detail"], problem["hint"]),
            (503, "this member stops", "Go elsewhere."),
        )
        self.assertTrue(viewer.ended)

    def test_events_are_encoded_once(self) -> None:
        viewers = [self.watch() for _ in range(3)]
        self.put(b"/a")
        bodies = {
            viewer.talk.transport.value().split(b"\r\n\r\n")[1] for viewer in viewers
        }
        self.assertEqual(len(bodies), 1)

    def test_without_a_quorum_no_watch_starts(self) -> None:
        self.database.failure = Unavailable("no leader")
        self.assertEqual(self.server.ask("GET", "/_/watch").status, 503)

    def test_errors(self) -> None:
        for query, header, detail in (
            ("?key=/a&prefix=/b", "", "key and prefix cannot be combined"),
            ("?since=-1", "", "since must be a number from 0 to 9223372036854775807"),
            ("?since=5", "", "revision 5 is in the future: the newest is 1"),
            ("?key=", "", "the key is empty"),
            ("?bogus=1", "", "unknown query parameter 'bogus'"),
            ("", "x", "Last-Event-ID must be a revision, as in the ids of events"),
        ):
            more: dict[str, Any] = {"Last_Event_ID": header} if header else {}
            reply = self.server.ask("GET", "/_/watch" + query, **more)
            self.assertEqual(
                (reply.status, json.loads(reply.body)["detail"]), (400, detail)
            )

    def test_head_and_other_methods(self) -> None:
        reply = self.server.ask("HEAD", "/_/watch")
        self.assertEqual(
            (reply.status, reply.headers["content-type"]), (200, "text/event-stream")
        )
        self.assertEqual(len(self.database.watches), 0)
        self.assertEqual(self.server.ask("POST", "/_/watch").status, 405)
