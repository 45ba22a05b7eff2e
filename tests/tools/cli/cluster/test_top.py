"""`kvdbctl top`."""

from __future__ import annotations

import io
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred

from kvdb.client.model import SlowWatcher, Top, Traffic, top_of
from kvdb.common.key_range import one_key
from kvdb.core.database import Selection
from kvdb.tools.cli.cluster.top import merge
from tests.support.shell import Shell


@pytest.fixture
def shell():
    """A cluster whose members each get one write while `top` waits."""
    shell = Shell()
    cluster = shell.cluster
    keys = ["/a/x/1", "/a/y/1", "/\x1b/1"]
    for url, key in zip(cluster.endpoints, keys, strict=True):
        put = cluster.client([url]).put
        cluster.reactor.callLater(
            1, lambda put=put, key=key: Deferred.fromCoroutine(put(key, "12345678"))
        )
    return shell


def test_the_members_are_merged(shell):
    status, output = shell.run("top")
    assert (status, shell.error) == (0, "")
    lines = [line.split() for line in output.decode().splitlines()]
    assert lines[:3] == [
        ["READS/S", "WRITES/S", "BYTES/S", "PREFIX"],
        ["0.0", "1.0", "8", "B", "/a/"],
        ["0.0", "0.5", "4", "B", r"/\x1b/"],
    ]
    assert output.endswith(b"no watcher is behind\n")


def test_json_names_a_member_that_is_missing(shell):
    shell.cluster.members[3].stop()
    found = shell.json("top", "--depth", "2")
    assert (found["members"], found["missing_members"]) == ([1, 2], [3])
    rates = {one["prefix"]: one["writes_per_second"] for one in found["prefixes"]}
    assert rates == pytest.approx({"/a/x/": 0.5, "/a/y/": 0.5}, rel=0.1)


def test_the_clients_with_the_most_watches_come_first(shell):
    members = shell.cluster.members
    for node, user, count in ((1, "careful", 1), (2, "leaky", 3)):
        for _ in range(count):
            selection = Selection(one_key(b"/idle"), user=user, address="192.0.2.7")
            members[node].watches.watch(selection, None, Mock())
    lines = [line.split() for line in shell.run("top")[1].decode().splitlines()]
    head = lines.index(["WATCHES", "MEMBER", "USER", "ADDRESS"])
    assert lines[head + 1 : head + 3] == [
        ["3", "2", "leaky", "192.0.2.7"],
        ["1", "1", "careful", "192.0.2.7"],
    ]
    assert shell.json("top", "--limit", "1")["watch_holders"] == [
        {"watches": 3, "member": 2, "user": "leaky", "address": "192.0.2.7"}
    ]


def test_a_terminal_is_refreshed(shell):
    class Screen(io.BytesIO):
        def write(self, data):
            if self.getvalue().count(b"\x1b[2J") == 3:
                raise BrokenPipeError
            return super().write(data)

    shell.on_terminal = True
    assert shell.run("top", output=Screen())[0] == 141
    status, output = shell.run("top", "--once")
    assert status == 0 and b"\x1b" not in output


def test_members_that_have_counted_for_different_times():
    def report(node, seconds, behind):
        watcher = SlowWatcher(None, "", "key", b"k", None, behind, True)
        prefixes = {b"/a/": Traffic(10, 0, 0)}
        return Top(node, seconds, node == 2, True, prefixes, {}, [watcher])

    summary = merge({1: report(1, 2, 5), 2: report(2, 10, 9), 3: report(3, 0, 1)}, 2)
    assert summary.prefixes == [(b"/a/", (6, 0, 0))] and summary.approximate
    assert [node for node, _ in summary.watchers] == [2, 1]


def test_the_forms_of_watchers():
    rest = {"user": None, "address": "", "behind": 1, "paused": False}
    forms = [{"key": "k"}, {"prefix": ""}, {"start_base64": "/w==", "end": None}]
    value = {"id": 1, "seconds": 0, "prefixes": [], "clients": [], "watch_holders": []}
    top = top_of({**value, "watchers": [form | rest for form in forms]}, "")
    kinds = [(one.kind, one.start) for one in top.watchers]
    assert kinds == [("key", b"k"), ("prefix", b""), ("range", b"\xff")]
