"""kvdbctl: output and exit statuses, on a cluster in memory."""

from __future__ import annotations

import errno
import fcntl
import io
import json
import os
import re
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import pytest
from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock, deferLater

from kvdb import __version__
from kvdb.client.backups import EndCheck
from kvdb.client.client import Client
from kvdb.client.errors import (
    OutcomeUnknown,
    Unauthorized,
    Unavailable,
    UnexpectedResponse,
)
from kvdb.client.model import Health, Status
from kvdb.client.testing import FakeCluster
from kvdb.common.escaping import escaped
from kvdb.common.key_range import KeyRange
from kvdb.core.backup.file_directory import place_of
from kvdb.core.backup.file_format import BackupHeader, encode_header
from kvdb.core.database import OutcomeUnknown as UnknownInside
from kvdb.core.health import Condition
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.layout import STATE_KEY
from kvdb.core.store.store import Store
from kvdb.tools.cli import commands
from kvdb.tools.cli.cluster.bench import RequestLatencies
from kvdb.tools.cli.files import backup_directory
from kvdb.tools.cli.main import ParsedCommand, StandardStreams, line_of, perform, read
from kvdb.tools.cli.runtime.console import size_text, table
from kvdb.tools.cli.runtime.options import make_client
from tests.client.scripted import answer, backup, put_script, stream, then_cut
from tests.support.shell import (
    Shell,
    _of_no_shell,  # noqa: F401
)
from tests.tools.offline.member import MEMBERS, backup_of


@pytest.fixture
def shell() -> Shell:
    return Shell()


# Keys.


def test_a_dash_means_standard_input(shell: Shell) -> None:
    assert shell.run("put", "/k", "--file", "-", input=b"v") == (0, b"revision 2\n")
    assert shell.run("get", "/k") == (0, b"v")


def test_values_are_unchanged(shell: Shell, tmp_path: Path) -> None:
    value = b"\xff\x00\n text"
    assert shell.run("put", "/k", "-", input=value) == (0, b"revision 2\n")
    assert shell.run("get", "/k") == (0, value)
    (tmp_path / "v").write_bytes(value[::-1])
    assert shell.run("put", "/k", "--file", str(tmp_path / "v"))[0] == 0
    assert shell.run("get", "/k") == (0, value[::-1])
    assert shell.run("put", "/k", "--", "-5")[0] == 0
    assert shell.run("get", "/k") == (0, b"-5")
    assert shell.run("get", "/k", "--revision", "2") == (0, value)
    assert shell.run("get", "/k", "--stale") == (0, b"-5")
    assert shell.run("put", "/k", "") == (0, b"revision 5\n")
    assert shell.run("get", "/k") == (0, b"")


def test_a_newline_is_added_on_a_terminal(shell: Shell) -> None:
    shell.run("put", "/k", "v")
    shell.run("put", "/l", "v\n")
    shell.on_terminal = True
    assert shell.run("get", "/k") == (0, b"v\n")
    assert shell.run("get", "/l") == (0, b"v\n")


def test_a_newline_is_added_in_a_script(shell: Shell) -> None:
    shell.run("put", "/k", "v")
    shell.in_shell = True
    assert shell.run("get", "/k") == (0, b"v\n")


def test_the_words_of_other_stores(shell: Shell) -> None:
    assert shell.run("set", "/help", "help")[0] == 0
    assert shell.run("keys") == (0, b"/help\n")
    assert shell.run("rm", "help")[0] == 1
    assert re.search(r"key not found: help .* Did you mean /help\?", shell.error)
    assert shell.run("rm", "/help")[0] == 0
    assert shell.run("get", "/")[0] == 1
    assert "mean" not in shell.error


def test_help_as_a_command(shell: Shell, capsys: pytest.CaptureFixture[str]) -> None:
    assert shell.run("--json", "help", "member", "add")[0] == 0
    assert "Usage: kvdbctl member add" in capsys.readouterr().out
    listed = " ".join(commands.SECTIONS.values()).split()
    assert sorted(listed) == sorted(commands.tree.commands)


def test_a_watch_says_when_it_has_lost_its_cluster(shell: Shell) -> None:
    later = shell.cluster.reactor.callLater
    for member in shell.cluster.members.values():
        later(1, member.stop)
        later(5, member.start)
    later(10, Deferred.fromCoroutine, shell.cluster.client().put("/k", b"v"))
    assert shell.run("watch", "--count", "1")[0] == 0
    begun, lost, found = shell.error.splitlines()
    assert "watching all keys after revision 1" in begun
    assert "is lost" in lost
    assert "watching" in found


def test_keys_of_any_bytes(shell: Shell) -> None:
    key = os.fsdecode(b"/\xff\n?#")
    assert shell.run("put", key, "v")[0] == 0
    assert shell.run("get", key) == (0, b"v")
    assert shell.run("list") == (0, b"/\xff\n?#\n")
    assert shell.run("list", "-0") == (0, b"/\xff\n?#\0")
    shell.on_terminal = True
    assert shell.run("list", "--values") == (0, b"/\\xff\\x0a?#\tv\n")
    shell.on_terminal = False
    found = shell.json("list", "--values")
    assert found["key_base64"] == "L/8KPyM="


def test_values_of_any_bytes(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    assert shell.run("put", "/k", os.fsdecode(b"\xe9\xff"))[0] == 0
    assert shell.run("get", "/k") == (0, b"\xe9\xff")
    # On a Latin-1 terminal the bytes are different.
    monkeypatch.setattr(os, "fsencode", lambda text: text.encode("latin-1"))
    assert shell.run("put", "/k", "\xe9")[0] == 0
    assert shell.run("get", "/k") == (0, b"\xe9")


def test_json_output(shell: Shell) -> None:
    assert shell.json("put", "/k", "v") == {"revision": 2}
    assert shell.json("get", "/k") == {"key": "/k", "value": "v", "revision": 2}
    shell.run("put", "/k", "-", input=b"\xff")
    found = shell.json("get", "/k")
    assert found == {"key": "/k", "value_base64": "/w==", "revision": 3}
    numbers = {"create_revision": 2, "mod_revision": 3, "version": 2}
    assert shell.json("list") == {"key": "/k", **numbers}
    assert shell.json("delete", "/k") == {"revision": 4}


def test_list_options(shell: Shell) -> None:
    for key in ("/a/1", "/a/2", "/a/3", "/b/1"):
        shell.run("put", key, "v")
    assert shell.run("list")[1] == b"/a/1\n/a/2\n/a/3\n/b/1\n"
    assert shell.run("list", "/a/")[1] == b"/a/1\n/a/2\n/a/3\n"
    assert shell.run("list", "/a/", "--start", "/a/2")[1] == b"/a/2\n/a/3\n"
    assert shell.run("list", "--limit", "2", "--stale")[1] == b"/a/1\n/a/2\n"


def test_conditions(shell: Shell) -> None:
    assert shell.run("put", "/k", "1", "--if-present") == (3, b"")
    assert shell.run("put", "/k", "1", "--if-absent")[0] == 0
    assert shell.run("put", "/k", "2", "--if-absent") == (3, b"")
    assert "at revision 2" in shell.error
    assert shell.run("put", "/k", "2", "--if-revision", "2")[0] == 0
    assert shell.run("delete", "/k", "--if-revision", "2") == (3, b"")
    assert shell.run("delete", "/k") == (0, b"revision 4\n")
    assert shell.run("delete", "/k") == (1, b"")
    assert shell.run("put", "/k", "1", "--if-absent", "--if-present")[0] == 2
    assert "exclude" in shell.error


def test_a_retry_with_an_idempotency_key(shell: Shell) -> None:
    more = ("--idempotency-key", "x")
    assert shell.run("put", "/k", "1", *more) == (0, b"revision 2\n")
    assert shell.run("put", "/k", "1", *more) == (0, b"revision 2\n")
    assert shell.run("put", "/k", "2", *more) == (4, b"")


def test_a_watch_shows_the_lease_of_a_key(shell: Shell) -> None:
    shell.run("put", "/a", "v", "--ttl", "600")
    shell.run("put", "/b", "v")
    out = shell.run("watch", "--since=0", "--count=2", "--json")[1]
    leases = [json.loads(line).get("lease") for line in out.splitlines()]
    assert leases == [shell.json("get", "/a")["lease"], None]


def test_watch(shell: Shell) -> None:
    shell.run("put", "/k", "-", input=b"a\\\n\xff")
    shell.run("put", "/k2", "v")
    shell.run("delete", "/k")
    shell.run("put", "/l", "  v  ")
    shell.run("put", "/l", "")
    assert shell.run("watch", "--since", "0", "--count", "5") == (
        0,
        b"2  put     /k  a\\x5c\\x0a\\xff\n3  put     /k2  v\n4  delete  /k\n"
        b"5  put     /l    v  \n6  put     /l\n",
    )
    out = shell.run("watch", "/k2", "--since=0", "--count=1", "--json")[1]
    more = {"previous_revision": 0, "time": 0.0}
    assert json.loads(out) == {
        "event": "put",
        "key": "/k2",
        "value": "v",
        "revision": 3,
        "create_revision": 3,
        "version": 1,
        **more,
    }
    out = shell.run("watch", "/k", "--exact", "--since=2", "--count=1", "--json")[1]
    more = {"previous_revision": 2, "time": 0.0}
    assert json.loads(out) == {"event": "delete", "key": "/k", "revision": 4, **more}
    out = shell.run("watch", "/k", "--exact", "--since=2", "--count=1", "--previous")[1]
    assert out == b"4  delete  /k  (before: a\\x5c\\x0a\\xff)\n"
    assert shell.run("watch", "--since", "9", "--count", "1")[0] == 4


# The cluster.


def lines(out: bytes) -> list[list[str]]:
    return [re.split(r"  +", line.strip()) for line in out.decode().splitlines()]


def test_member_list_add_and_remove(shell: Shell) -> None:
    status, out = shell.run("member", "add", "4", "http://h:4")
    assert (status, out) == (0, b"member 4 is added, as a learner\n")
    assert "--id 4 --join" in shell.error
    found = lines(shell.run("member", "list")[1])
    assert found[0] == ["ID", "ROLE", "PEERS", "CLIENTS", "LAG", "CONNECTED"]
    assert found[1][1:3] == ["leader", "http://member1.test:12379"]
    assert found[4][:3] == ["4", "learner", "http://h:4"]
    assert found[1][-1] == "-"
    assert found[2][-2:] == ["0", "yes"]
    assert shell.run("member", "remove", "4") == (0, b"member 4 is removed\n")
    assert shell.run("member", "remove", "4") == (1, b"")
    assert shell.run("member", "add", "4", "http://h:4") == (4, b"")
    assert "was removed" in shell.error
    added = shell.json("member", "add", "5", "http://h:5")
    assert added == {"id": 5, "url": "http://h:5"}
    assert shell.json("member", "remove", "5") == {"id": 5}
    members = shell.json("member", "list")["members"]
    assert [member["id"] for member in members] == [1, 2, 3]


def members_answer(role: str, lag: int | None) -> bytes:
    learner = {"id": 4, "url": "http://h:4", "role": role, "lag": lag, "match_index": 5}
    return answer(200, json.dumps({"members": [learner]}).encode())


@pytest.mark.parametrize("on_terminal", [False, True])
def test_promote_waits(shell: Shell, on_terminal: bool) -> None:
    shell.on_terminal = on_terminal
    put_script(
        shell.cluster,
        1,
        *(members_answer("learner", lag) for lag in (900, 400, 400, None)),
        members_answer("follower", 0),
    )
    assert shell.run("member", "promote", "4") == (0, b"member 4 is a voter\n")
    assert shell.cluster.reactor.seconds() == pytest.approx(2)
    if not on_terminal:
        assert shell.error == (
            "kvdbctl: waiting for member 4 to catch up with the leader\n"
            "kvdbctl: catching up: 900 entries behind\n"
            "kvdbctl: catching up: 400 entries behind\n"
        )


def snapshot_answer(mib: int) -> bytes:
    leader = {"id": 1, "url": "http://h:1", "role": "leader", "match_index": 5}
    learner = {"id": 4, "url": "http://h:4", "role": "learner", "lag": 5}
    members = [
        {**leader, "store_bytes": 500 << 20},
        {**learner, "snapshot_bytes": mib << 20},
    ]
    return answer(200, json.dumps({"members": members}).encode())


@pytest.mark.parametrize("on_terminal", [False, True])
def test_promote_shows_a_snapshots_progress(shell: Shell, on_terminal: bool) -> None:
    shell.on_terminal = on_terminal
    put_script(shell.cluster, 1, *map(snapshot_answer, range(25)))
    assert shell.run("member", "promote", "4", "--wait", "12") == (1, b"")
    if not on_terminal:
        text = "receiving a snapshot: {} MiB so far (store: 500 MiB compressed)"
        assert shell.error.splitlines()[1:] == [
            f"kvdbctl: {text.format(0)}",
            f"kvdbctl: {text.format(20)}",
            f"kvdbctl: member 4 is still a learner, and is {text.format(24)}."
            "  Repeat this command to wait longer",
        ]


def test_status_shows_a_snapshots_progress(shell, monkeypatch):
    kind = type(shell.cluster.members[1]._database)
    status = kind.status

    def with_snapshot(self):
        found = status(self)
        *others, last = found.members
        members = [*others, evolve(last, snapshot_bytes=7 << 20)]
        return evolve(found, members=members, store_bytes=9 << 20, free_bytes=2 << 20)

    assert b"snapshot" not in shell.run("status")[1]
    monkeypatch.setattr(kind, "status", with_snapshot)
    code, out = shell.run("status")
    assert code == 0
    assert b"note, member 3: it is receiving a snapshot: 7 MiB so far" in out
    assert b"note, member 2: it could not catch up" in out
    assert b"note, member 3: it could not catch up" not in out
    assert shell.run("status", "--check") == (0, b"")


def test_promote_says_how_to_start_the_learner(shell: Shell) -> None:
    learner = {"id": 4, "url": "http://h:4", "role": "learner", "connected": False}
    put_script(
        shell.cluster, 1, answer(200, json.dumps({"members": [learner]}).encode())
    )
    assert shell.run("member", "promote", "4", "--wait", "1") == (1, b"")
    assert "start it with --join --peer-url http://h:4\n" in shell.error


def test_promote_times_out(shell: Shell) -> None:
    put_script(shell.cluster, 1, members_answer("learner", 7))
    assert shell.run("member", "promote", "4", "--wait", "3") == (1, b"")
    assert "7 entries behind: check that it runs" in shell.error
    assert shell.run("member", "promote", "9") == (1, b"")
    assert "not in the cluster" in shell.error
    put_script(shell.cluster, 1, members_answer("follower", 7))
    shell.cluster.members[1].cut()
    assert shell.json("member", "promote", "4") == {"id": 4, "role": "follower"}


def test_a_peer_url_is_changed(shell: Shell) -> None:
    done = shell.run("member", "update", "2", "http://h:2")
    assert done == (0, b"the peer URL of member 2 is http://h:2\n")
    assert "restart member 2" in shell.error
    assert shell.cluster.members[2].peer_url == "http://h:2"
    found = shell.json("member", "update", "2", "http://h:3")
    assert found == {"id": 2, "url": "http://h:3"}
    assert shell.run("member", "update", "9", "http://h:2") == (1, b"")
    assert shell.run("member", "update", "2", "h:2") == (2, b"")


def test_the_leader_is_shown(shell: Shell) -> None:
    assert shell.run("leader", "show") == (0, b"member 1 leads\n")
    url = shell.cluster.members[1].url
    assert shell.json("leader", "show") == {"leader": 1, "client_url": url}
    for number in (1, 2):
        shell.cluster.members[number].stop()
    assert shell.run("leader", "show") == (1, b"")
    assert "there is no leader: start a majority" in shell.error


def test_leadership_is_transferred(shell: Shell) -> None:
    assert shell.run("leader", "transfer", "3") == (0, b"member 3 leads\n")
    assert shell.json("leader", "transfer") == {"leader": 1}
    assert shell.run("leader", "transfer", "9") == (1, b"")


def test_status(shell: Shell) -> None:
    shell.run("put", "/k", "v")
    shell.cluster.members[3].stop()
    status, out = shell.run("status")
    assert status == 0
    head, *rows = lines(out)
    assert head[:6] == ["ID", "ROLE", "CLIENTS", "TERM", "INDEX", "LAG"]
    assert rows[0][:3] == ["1", "leader", "http://member1.test:12380"]
    assert rows[1][:6] == ["2", "follower", "http://member2.test:12380", "1", "2", "0"]
    assert rows[1][-1] == __version__
    assert rows[2][:4] == ["3", "unreachable", "-", "-"]
    found = shell.json("status")
    assert [one["id"] for one in found["members"]] == [1, 2, 3]
    assert [one["id"] for one in found["status"]] == [1, 2]


def test_status_check(shell: Shell) -> None:
    assert shell.run("status", "--check") == (0, b"")
    assert shell.json("status", "--check") == {"findings": []}
    health = shell.cluster.members[2]._database.health
    health.update({Condition.CATCHING_UP: "it has just started"})
    assert shell.run("status", "--check") == (0, b"")
    health.update({Condition.BEHIND: "it is slow"})
    status, out = shell.run("status", "--check")
    assert status == 1 and out.startswith(b"conditions, member 2: behind: check ")
    health.update({})
    shell.cluster.members[3].stop()
    status, out = shell.run("status", "--check")
    assert status == 1 and re.fullmatch(
        rb"member 3 at \S+ is unreachable: start .*\n", out
    )
    for member in (1, 2):
        shell.cluster.members[member].stop()
    status, out = shell.run("status", "--check")
    assert status == 1 and out.startswith(b"the cluster cannot be asked: ")


@pytest.mark.parametrize("condition", Condition)
def test_status_shows_conditions(shell: Shell, condition: Condition) -> None:
    shell.cluster.members[2]._database.health.update({condition: "the reason"})
    _, out = shell.run("status")
    assert f"conditions, member 2: {condition.value}\n".encode() in out
    assert out.count(b"conditions") == 1


@pytest.mark.parametrize("free", [None, 400 << 20, 300 << 20])
def test_status_notes_that_a_snapshot_would_not_fit(shell, monkeypatch, free):
    kind = type(shell.cluster.members[1]._database)
    status, sizes = kind.status, {"store_bytes": 400 << 20, "free_bytes": free}
    monkeypatch.setattr(kind, "status", lambda self: evolve(status(self), **sizes))
    code, out = shell.run("status")
    assert code == 0
    assert (b"note, member 2: it could not catch up" in out) == (free == 300 << 20)
    assert shell.run("status", "--check") == (0, b"")


def test_status_shows_alarms(shell: Shell) -> None:
    status: dict[str, Any] = {
        "id": 1,
        "cluster_id": "c",
        "role": "follower",
        "leader": None,
        "term": 1,
        "commit_index": 1,
        "applied_index": 1,
        "revision": 1,
        "compacted_revision": 0,
        "log_bytes": 0,
        "store_bytes": 0,
        "version": "1",
        "members": [],
        "alarms": ["it burns"],
        "warnings": ["even"],
        "warning_names": ["other"],
        "fingerprint": "c",
        "backup": {"url": "/b", "age_seconds": 2.2, "revision": 1}
        | {"full_age_seconds": 7200, "gaps": 1, "error": None, "history": "c1"},
    }
    members = [
        {"id": 1, "url": "http://h:1", "role": "follower", "applied_index": 5}
        | {"last_index": 9, "store_bytes": 2048},
        {"id": 2, "url": "http://h:2", "role": "unknown", "applied_index": 7},
    ]
    put_script(
        shell.cluster,
        1,
        *[answer(200, json.dumps({"members": members}).encode())] * 2,
        answer(200, json.dumps(status).encode()),
    )
    one = ("--endpoints", shell.cluster.endpoints[0])
    code, out = shell.run("status", *one)
    assert code == 1
    assert b"alarm, member 1: it burns\nwarning, member 1: even\n" in out
    assert (
        b"backup: 2 s old, revision 1, full backup 2 h old, 1 gap, history c1, in /b\n"
        in out
    )
    assert [row[5] for row in lines(out)[1:3]] == ["-", "-"], "the lag is unknown"
    assert "2.0 KiB" in out.decode()
    assert "there is no leader" in shell.error
    assert "kvdbctl apply --recover" in shell.error


def test_health_of_each_endpoint(shell: Shell) -> None:
    assert shell.run("health")[0] == 0
    shell.cluster.members[2].stop()
    status, out = shell.run("health")
    assert status == 1
    assert out == (
        b"http://member1.test:12380 is healthy\n"
        b"http://member2.test:12380 is not healthy: connection refused\n"
        b"http://member3.test:12380 is healthy\n"
    )
    status, out = shell.run("health", "--json")
    assert [json.loads(line)["healthy"] for line in out.splitlines()] == [
        *(True, False, True),
    ]


def test_waiting_for_health(shell: Shell) -> None:
    stopped = shell.cluster.members[2]
    stopped.stop()
    shell.cluster.reactor.callLater(3.2, stopped.start)
    status, out = shell.run("health", "--wait", "10")
    assert (status, out.count(b" is healthy")) == (0, 3)
    assert shell.cluster.reactor.seconds() == pytest.approx(3.5)
    stopped.stop()
    status, out = shell.run("health", "--wait", "2")
    assert status == 1
    assert b"member2.test:12380 is not healthy: connection refused\n" in out
    assert shell.cluster.reactor.seconds() == pytest.approx(5.5)


# Snapshots.


@pytest.mark.parametrize("on_terminal", [False, True])
def test_snapshot_save(shell: Shell, tmp_path: Path, on_terminal: bool) -> None:
    shell.on_terminal = on_terminal
    whole = backup(b"x" * 3000)
    put_script(shell.cluster, 1, stream(whole))
    file = tmp_path / "s.snap"
    file.write_bytes(b"the one before")
    status, out = shell.run("snapshot", "save", str(file))
    assert (status, out) == (0, f"{file}: 3.0 KiB\n".encode())
    assert file.read_bytes() == whole
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert list(tmp_path.iterdir()) == [file]
    found = shell.json("snapshot", "save", str(file))
    assert found == {"file": str(file), "bytes": 3036}


def test_an_unencrypted_snapshot_is_not_taken_for_an_encrypted_one(shell, tmp_path):
    file = tmp_path / "x.backup.age"
    assert shell.run("snapshot", "save", str(file))[0] == 2
    assert "would not be encrypted" in shell.error and not file.exists()
    file.write_bytes(b"age-encryption.org/v1\n")
    assert shell.run("snapshot", "save", str(tmp_path))[0] == 0  # it is of no series
    file = file.rename(tmp_path / "x")
    assert shell.run("snapshot", "save", str(file))[0] == 2
    assert f"{file} is encrypted" in shell.error and "--recipient" in shell.error
    assert file.read_bytes() == b"age-encryption.org/v1\n"


@pytest.mark.parametrize("year", [1960, 2999])  # the clock may have been wrong
@pytest.mark.parametrize("options", [(), ("--keep", "1"), ("--stale",)])
def test_no_unencrypted_snapshot_follows_an_encrypted_one(
    shell, tmp_path, year, options
):
    shell.run("put", "/k", "v")
    plain = Path(shell.json("snapshot", "save", str(tmp_path))["file"])
    cluster, index = place_of(plain)
    start = f"kvdb-{year}0101T000000Z-{cluster:016x}"
    encrypted = tmp_path / f"{start}-{index + 1}.backup.age"
    encrypted.touch()
    assert shell.run("snapshot", "save", str(tmp_path), *options)[0] == 2
    assert f"{encrypted} is encrypted" in shell.error
    assert set(tmp_path.iterdir()) == {plain, encrypted}
    encrypted.rename(tmp_path / f"{start}-{index - 1}.backup.age")
    assert shell.run("snapshot", "save", str(tmp_path), *options)[0] == 0


def test_an_unreadable_file_is_not_taken_for_an_unencrypted_one(
    shell, tmp_path, monkeypatch
):
    def deny(*arguments):
        raise PermissionError(13, "Permission denied")

    (file := tmp_path / "x").write_bytes(b"old")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", deny)
        assert shell.run("snapshot", "save", str(file))[0] == 2
    assert "may hold an encrypted backup" in shell.error
    assert file.read_bytes() == b"old"


def test_snapshot_to_standard_output(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    shell.cluster.run(shell.cluster.client().put("/k", b"v"))
    status, out = shell.run("snapshot", "save", "-")
    assert status == 0
    check = EndCheck()
    check.feed(out)
    assert check.is_whole()
    assert shell.error == f"kvdbctl: standard output: {size_text(len(out))}\n"
    status, again = shell.run("--json", "snapshot", "save", "-")
    assert (status, again) == (0, out)
    assert json.loads(shell.error)["bytes"] == len(out)
    shell.on_terminal = True
    assert shell.run("snapshot", "save", "-") == (2, b"")
    assert "standard output is a terminal" in shell.error
    assert list(tmp_path.iterdir()) == []


def test_truncated_snapshot_on_standard_output_is_reported(shell: Shell) -> None:
    put_script(shell.cluster, 1, then_cut(stream(b"not all", whole=False)))
    one = ("--endpoints", shell.cluster.endpoints[0], "--timeout", "1")
    status, _ = shell.run("snapshot", "save", "-", *one)
    assert status == 6
    assert "was interrupted" in shell.error


def test_a_truncated_snapshot_leaves_no_file(shell: Shell, tmp_path: Path) -> None:
    put_script(shell.cluster, 1, then_cut(stream(b"half", whole=False)))
    file = tmp_path / "s.snap"
    file.write_bytes(b"the one before")
    assert shell.run("snapshot", "save", str(file))[0] == 6
    assert "was interrupted after 4 bytes" in shell.error
    assert file.read_bytes() == b"the one before"
    assert list(tmp_path.iterdir()) == [file]


def test_snapshots_in_a_directory(shell: Shell, tmp_path: Path) -> None:
    """
    Each is named after its time.  The oldest are deleted, by what they contain: the
    clock may have been ahead, or stand still.  No other file is deleted.
    """
    header = BackupHeader(9, 1, 1, 1, 0, 0)
    others = {
        "monday.backup": b"",
        "kvdb-20010101T000000Z.backup.gz": b"",
        "kvdb-20010101T000000Z.backup": b"not a backup",
        "kvdb-20010102T000000Z.backup": encode_header(header),  # another cluster's
    }
    for name, data in others.items():
        (tmp_path / name).write_bytes(data)
    made: list[Path] = []
    for night in range(5):
        shell.cluster.run(shell.cluster.client().put("/k", b"%d" % night))
        status, out = shell.run("snapshot", "save", str(tmp_path))
        assert status == 0, shell.error
        path = Path(out.decode().partition(": ")[0])
        assert re.fullmatch(r"kvdb-19700101T00\d{4}Z\.backup", path.name)
        # As if the clock was ahead in the first nights.
        ahead = tmp_path / f"kvdb-209901{9 - night:02}T000000Z.backup"
        made.append(path.rename(ahead) if night < 3 else path)
    found = shell.json("snapshot", "save", str(tmp_path), "--keep", "3")
    newest = Path(found["file"])
    assert found["bytes"] == newest.stat().st_size
    assert found["deleted"] == [str(one) for one in made[:3]]
    left = {one.name for one in (newest, *made[3:])}
    assert {one.name for one in tmp_path.iterdir()} == left | others.keys()


def later_backup(part, monkeypatch):
    """A backup of a release that has raised the format of one part."""
    header = BackupHeader(9, 1, 1, 1, 0, 0)
    store = Store.open(MemoryEngines())
    store.bootstrap(9, MEMBERS)
    with monkeypatch.context() as patch:
        if part == "backup":
            patch.setattr("kvdb.core.backup.file_format.BACKUP_FORMAT", 99)
            return backup(encode_header(header) + b"unknown")
        if part == "snapshot":
            patch.setattr("kvdb.core.store.snapshots.snapshot.SNAPSHOT_FORMAT", 99)
        else:
            store.engine.write({STATE_KEY: b"\xff" * 200})
        return backup_of(store)


@pytest.fixture
def without_recipients(monkeypatch):
    """Spare a scripted member the request for its status."""

    async def none(session):
        return ()

    monkeypatch.setattr("kvdb.tools.cli.files.snapshot_save._members_recipients", none)


@pytest.mark.usefixtures("without_recipients")
@pytest.mark.parametrize("part", ["backup", "snapshot", "store"])
def test_snapshots_of_a_later_release_are_kept(shell, tmp_path, monkeypatch, part):
    data = later_backup(part, monkeypatch)
    for _ in range(3):
        put_script(shell.cluster, 1, stream(data))
        assert shell.run("snapshot", "save", str(tmp_path), "--keep", "2")[0] == 0
        assert "has the format of a later release" in shell.error
    assert [one.read_bytes() for one in tmp_path.iterdir()] == [data, data]


def test_a_damaged_snapshot_of_a_later_release_is_refused(tmp_path, monkeypatch):
    path = tmp_path / "part"
    path.write_bytes(
        later_backup("backup", monkeypatch).replace(b"unknown", b"damaged")
    )
    with pytest.raises(click.ClickException, match="checksum does not match"):
        backup_directory.verify(path)


def test_a_transaction_with_a_name_twice_is_refused(shell, tmp_path):
    (tmp_path / "txn").write_text('{"then": [{"put": "/a", "put": "/b", "value": ""}]}')
    assert shell.run("txn", str(tmp_path / "txn"))[0] == 2
    assert '"put" occurs twice' in shell.error


@pytest.mark.parametrize("error", [PermissionError, FileNotFoundError])
def test_a_snapshot_that_cannot_be_opened_is_left_out(
    shell, tmp_path, monkeypatch, capsys, error
):
    save = ("snapshot", "save", str(tmp_path))
    foreign, own = (Path(shell.json(*save)["file"]) for _ in range(2))

    def open_others(path, *arguments, **options):
        if path == foreign:
            raise error(0, "refused", str(path))
        return open(path, *arguments, **options)

    monkeypatch.setattr(
        "kvdb.core.backup.file_directory.open", open_others, raising=False
    )
    assert shell.run(*save, "--keep", "1")[0] == 0
    assert f"WARNING: {foreign} cannot be opened (refused)" in shell.error
    assert foreign.exists() and not own.exists()
    # It may be the newest backup.
    assert shell.run("snapshot", "verify", str(tmp_path))[0] != 0
    assert foreign.name in capsys.readouterr().err


def test_a_failed_deletion_fails_after_the_others(shell, tmp_path, monkeypatch):
    save, unlink = ("snapshot", "save", str(tmp_path)), Path.unlink
    oldest, other = (Path(shell.json(*save)["file"]) for _ in range(2))

    def unlink_others(path, **options):
        if path == oldest:
            raise PermissionError(0, "refused", str(path))
        unlink(path, **options)

    monkeypatch.setattr(Path, "unlink", unlink_others)
    assert shell.run(*save, "--keep", "1")[0] == 2
    assert f"is saved, but {oldest} cannot be deleted: refused" in shell.error
    assert not other.exists()


def test_an_old_snapshot_that_cannot_be_read(shell: Shell, tmp_path: Path) -> None:
    old = tmp_path / "kvdb-20010101T000000Z.backup"
    old.mkdir()
    assert shell.run("snapshot", "save", str(tmp_path), "--keep", "1")[0] == 2
    assert f"is saved, but {old} cannot be read: Is a directory" in shell.error
    assert len(list(tmp_path.glob("kvdb-1970*.backup"))) == 1


@pytest.mark.usefixtures("without_recipients")
def test_an_invalid_snapshot_replaces_none(shell: Shell, tmp_path: Path) -> None:
    """Its checksum is right, but it could not be restored."""
    put_script(shell.cluster, 1, stream(backup(b"x" * 3000)))
    old = tmp_path / "kvdb-20010101T000000Z.backup"
    old.write_bytes(b"")
    assert shell.run("snapshot", "save", str(tmp_path), "--keep", "1")[0] == 2
    assert "the backup is invalid" in shell.error
    assert list(tmp_path.iterdir()) == [old]


def test_snapshot_write_errors(shell: Shell, tmp_path: Path) -> None:
    assert shell.run("snapshot", "save", str(tmp_path / "f"), "--keep", "2")[0] == 2
    assert "--keep requires a directory that exists" in shell.error
    assert shell.run("snapshot", "save", str(tmp_path / "no" / "file"))[0] == 2
    assert "No such file or directory" in shell.error


def test_concurrent_runs_do_not_share_a_snapshot_file(
    shell: Shell, tmp_path: Path
) -> None:
    put_script(shell.cluster, 1, stream(backup(b"x" * 3000)))
    part = tmp_path / "s.snap.part"
    with part.open("wb") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        other.write(b"of another run")
        other.flush()
        assert shell.run("snapshot", "save", str(tmp_path / "s.snap"))[0] == 2
        assert "being written by another process" in shell.error
        assert part.read_bytes() == b"of another run"
    assert shell.run("snapshot", "save", str(tmp_path / "s.snap"))[0] == 0
    assert [one.name for one in tmp_path.iterdir()] == ["s.snap"]


@pytest.mark.parametrize("goes_on", [False, True])
def test_another_run_finishes_before_the_lock(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, goes_on: bool
) -> None:
    """
    Its file has the final name by then, and is not written to any more; a third run may
    have started in its place.
    """
    put_script(shell.cluster, 1, stream(backup(b"x" * 3000)))
    file, part = tmp_path / "s.snap", tmp_path / "s.snap.part"
    part.write_bytes(b"of another run")
    real = fcntl.flock

    def lock(out: Any, how: int) -> None:
        part.rename(file)
        if goes_on:
            part.write_bytes(b"of a third")
        real(out, how)

    monkeypatch.setattr(fcntl, "flock", lock)
    assert shell.run("snapshot", "save", str(file))[0] == 2
    assert f"{part} is being written by another process" in shell.error
    assert file.read_bytes() == b"of another run"
    assert part.exists() == goes_on


def fifo(part: Path, victim: Path) -> None:
    os.mkfifo(part)


def read_fifo(part: Path, victim: Path) -> None:
    os.mkfifo(part)
    os.open(part, os.O_RDONLY | os.O_NONBLOCK)  # for the lifetime of this process


def directory(part: Path, victim: Path) -> None:
    part.mkdir()


def link(part: Path, victim: Path) -> None:
    part.symlink_to(victim)


def name(part: Path, victim: Path) -> None:
    part.hardlink_to(victim)


@pytest.mark.parametrize("put", [fifo, read_fifo, directory, link, name])
def test_a_snapshot_overwrites_no_unrelated_file(
    shell: Shell, tmp_path: Path, put: Callable[[Path, Path], None]
) -> None:
    put_script(shell.cluster, 1, stream(backup(b"x" * 3000)))
    victim, part = tmp_path / "victim", tmp_path / "s.snap.part"
    victim.write_bytes(b"precious")
    put(part, victim)
    mode = part.lstat().st_mode
    assert shell.run("snapshot", "save", str(tmp_path / "s.snap"))[0] == 2
    assert f"{part} exists, and is not from an earlier run" in shell.error
    assert victim.read_bytes() == b"precious"
    assert part.lstat().st_mode == mode
    assert not (tmp_path / "s.snap").exists()


def test_partial_snapshots_are_private(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another user could keep the file open."""
    part = tmp_path / "s.snap.part"
    part.write_bytes(b"")
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    assert shell.run("snapshot", "save", str(tmp_path / "s.snap"))[0] == 2
    assert f"{part} exists, and is not from an earlier run" in shell.error


def test_a_snapshot_does_not_replace_a_device(shell: Shell, tmp_path: Path) -> None:
    """For example /dev/stdout."""
    put_script(shell.cluster, 1, stream(backup(b"x" * 3000)))
    device = tmp_path / "device"
    os.mkfifo(device)
    assert shell.run("snapshot", "save", str(device))[0] == 2
    assert f"{device} is not a regular file: name one, or -" in shell.error
    assert [one.name for one in tmp_path.iterdir()] == ["device"]


def test_snapshot_through_a_symbolic_link(shell: Shell, tmp_path: Path) -> None:
    put_script(shell.cluster, 1, stream(backup(b"x" * 3000)))
    link, file = tmp_path / "newest", tmp_path / "s.snap"
    link.symlink_to(file)
    assert shell.run("snapshot", "save", str(link))[0] == 0
    assert link.is_symlink()
    assert file.read_bytes() == backup(b"x" * 3000)


# The bench.


@pytest.mark.parametrize("on_terminal", [False, True])
@pytest.mark.slow
def test_bench(on_terminal: bool) -> None:
    shell = Shell(on_terminal=on_terminal)
    slow_down(shell.cluster)
    arguments = ("bench", "--seconds", "2", "--concurrency", "4", "--keys", "10")
    status, out = shell.run(*arguments)
    assert status == 0
    head, puts, gets = lines(out)
    assert head == ["what", "per_second", "p50_ms", "p99_ms", "max_ms", "failed"]
    assert (puts[0], gets[0]) == ("put", "get")
    for row in (puts, gets):
        assert int(row[1]) == pytest.approx(400, rel=0.05)
        assert float(row[2]) == pytest.approx(10, rel=0.03)
        assert row[5] == "0"
    if on_terminal:
        assert "put  400/s  p50 10" in shell.error
    assert shell.run("list") == (0, b""), "it cleans up"


def slow_down(cluster: FakeCluster) -> None:
    """Make each request take ten milliseconds."""
    for member in cluster.members.values():
        member.latency = 0.005


STEERING = "\x1b[2J\nalarm\u202e\ud800"


@pytest.mark.parametrize("on_terminal", [False, True])
def test_control_characters_from_servers_are_escaped(
    on_terminal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell = Shell(on_terminal=on_terminal)
    plain = FakeCluster.client

    def client(cluster: FakeCluster, *words: Any, **more: Any) -> Client:
        made = plain(cluster, *words, **more)
        honest, well = made.status, made.health

        async def status(endpoint: str | None = None) -> Status:
            found = await honest(endpoint)
            [one, *others] = found.members
            return evolve(
                found,
                alarms=[STEERING],
                members=[evolve(one, version=STEERING), *others],
            )

        async def health(endpoint: str | None = None) -> Health:
            return evolve(await well(endpoint), healthy=False, reason=STEERING)

        monkeypatch.setattr(made, "status", status, raising=False)
        monkeypatch.setattr(made, "health", health, raising=False)
        return made

    monkeypatch.setattr(FakeCluster, "client", client)
    for words in (["status"], ["health"], ["status", "--json"], ["health", "--json"]):
        said = shell.run(*words)[1].decode()
        if "--json" in words:
            assert repr(STEERING)[1:-1] in str(json.loads(said.split("\n")[0]))
        if on_terminal or "--json" not in words:
            assert all(line.isprintable() for line in said.split("\n")), said
            assert "[2J" in said
    shell.error = ""
    error = UnexpectedResponse(STEERING, endpoint="http://h:1")
    for as_json in (False, True):
        errors = io.StringIO()
        streams = StandardStreams(io.BytesIO(), io.BytesIO(), errors, False)
        streams.fail(8, line_of(error), as_json)
        assert errors.getvalue()[:-1].isprintable()


def test_unauthorized_names_the_options() -> None:
    error = Unauthorized("this needs a role", hint="Authorization: Basic ...")
    assert "--user and KVDB_PASSWORD" in line_of(error)


def test_bench_keep(shell: Shell) -> None:
    slow_down(shell.cluster)
    arguments = ("--seconds", "0.1", "--keys", "3", "--keep", "--json", "--stale")
    out = shell.run("bench", "--prefix", "/b/", *arguments)[1]
    assert [json.loads(line)["what"] for line in out.splitlines()] == ["put", "get"]
    assert shell.run("list") == (0, b"/b/0\n/b/1\n/b/2\n")


def test_bench_interrupted(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    """It removes all keys that it wrote, and no others, even if one request hangs."""
    cluster = shell.cluster
    slow_down(cluster)
    plain = Client.put
    hanging: list[bytes] = []

    async def put(client: Client, key: bytes, value: bytes, **more: Any) -> Any:
        if key == b"/bench/0" and not hanging:
            hanging.append(key)
            await Deferred()
        return await plain(client, key, value, **more)

    monkeypatch.setattr(Client, "put", put)
    assert shell.run("put", "/bench/999", "theirs")[0] == 0
    streams = StandardStreams(
        io.BytesIO(), io.BytesIO(), io.StringIO(), on_terminal=False
    )
    asked = read(("bench", "--concurrency", "4"), streams)
    assert isinstance(asked, ParsedCommand)
    work = perform(
        asked, cluster.reactor, streams, lambda kept, reactor: cluster.client()
    )
    doing = Deferred.fromCoroutine(work)
    cluster.advance(0.5)
    assert b"/bench/101" in shell.run("list", "--limit", "1000")[1].splitlines()
    doing.cancel()

    async def ended() -> None:
        with pytest.raises(CancelledError):
            await doing

    cluster.run(ended())
    assert shell.run("list") == (0, b"/bench/999\n")


@pytest.mark.slow
def test_bench_reports_keys_left_behind(shell: Shell) -> None:
    slow_down(shell.cluster)
    for member in shell.cluster.members.values():
        shell.cluster.reactor.callLater(0.5, member.stop)
    assert shell.run("bench", "--timeout", "1")[0] == 6
    said = r"kvdbctl: up to (\d+) keys under /bench/ were not deleted\n"
    found = re.search(said, shell.error)
    assert found is not None, shell.error
    left = list(shell.cluster.store.range(KeyRange(b"/bench/", b"/bench0"), 1000))
    assert len(left) == int(found[1]) > 100


@pytest.mark.slow
def test_bench_interrupted_during_cleanup(
    shell: Shell,
) -> None:
    slow_down(shell.cluster)
    streams = StandardStreams(
        io.BytesIO(), io.BytesIO(), io.StringIO(), on_terminal=False
    )
    asked = read(("bench", "--seconds", "0.2"), streams)
    assert isinstance(asked, ParsedCommand)
    work = perform(
        asked, shell.cluster.reactor, streams, lambda *_: shell.cluster.client()
    )
    doing = Deferred.fromCoroutine(work)
    shell.cluster.advance(0.5)
    left = len(list(shell.cluster.store.range(KeyRange(b"/bench/", b"/bench0"), 1000)))
    assert 0 < left < 300, "it is amid their removal"
    doing.cancel()

    async def ended() -> None:
        with pytest.raises(CancelledError):
            await doing

    shell.cluster.run(ended())
    assert shell.run("list") == (0, b"")
    assert streams.errors.getvalue() == ""  # type: ignore[attr-defined]


def test_bench_removes_late_writes(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = shell.cluster
    slow_down(cluster)
    plain, other = Client.put, cluster.client()
    late: list[Deferred[Any]] = []

    async def put(client: Client, key: bytes, value: bytes, **more: Any) -> int:
        if key == b"/bench/3" and not late:
            late.append(deferLater(cluster.reactor, 20))
            late[0].addCallback(
                lambda _: Deferred.fromCoroutine(plain(other, key, value, **more))
            )
            raise OutcomeUnknown("nobody knows", more.get("idempotency_key", ""))
        return await plain(client, key, value, **more)

    monkeypatch.setattr(Client, "put", put)
    assert shell.run("bench", "--seconds", "0.1")[0] == 0
    cluster.run(late[0])
    assert shell.run("list") == (0, b"")


@pytest.mark.slow
def test_bench_does_not_suggest_an_idempotency_key(shell: Shell) -> None:
    slow_down(shell.cluster)
    for member in shell.cluster.members.values():
        failure = UnknownInside("it was not in time")
        shell.cluster.reactor.callLater(0.3, setattr, member, "failure", failure)
    assert shell.run("bench", "--seconds", "0.2", "--timeout", "1")[0] == 7
    assert "were not deleted" in shell.error
    assert "the outcome of the request is unknown" in shell.error
    assert "idempotency" not in shell.error


def test_bench_ends_when_the_cluster_is_unavailable(shell: Shell) -> None:
    for member in shell.cluster.members.values():
        member.stop()
    assert shell.run("bench", "--timeout", "0.5")[0] == 6
    assert shell.error.count("\n") == 1, "nothing was written, and nothing is left"
    assert "connection refused" in shell.error


def test_latencies_are_accurate_to_two_percent() -> None:
    told = RequestLatencies()
    assert told.at(0.5) is None
    for number in range(1, 1001):
        told.add(number / 1000)
    assert told.at(0.5) == pytest.approx(0.5, rel=0.02)
    assert told.at(0.99) == pytest.approx(0.99, rel=0.02)
    assert told.at(1) == told.longest == 1
    told.add(0)
    assert told.at(0.0001) == pytest.approx(0, abs=1e-5)


# Errors.


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("get",), "Missing argument 'KEY'; see kvdbctl get --help"),
        (("get", ""), "the key is empty; see kvdbctl get --help"),
        (("delete", "", "--prefix"), "the key is empty; see kvdbctl delete --help"),
        (("watch", "--exact"), "the key is empty; see kvdbctl watch --help"),
        (("put", "/k"), "requires either VALUE or --file"),
        (("put", "/k", "v", "--file", "f"), "requires either VALUE or --file"),
        (("put", "/k", "--file", "/no/file"), "cannot be read: No such file"),
        (("member", "add", "x", "http://h:1"), "'x' is not a whole number from 1 to 9"),
        (("member", "add", "4", "nonsense"), "invalid peer URL: use http://HOST:PORT"),
        (("member", "add", "4", "h:1"), "invalid peer URL: use http://HOST:PORT"),
        (("member", "add", "4", "http://h"), "invalid peer URL: use http://HOST:PORT"),
        (("member", "add", "4", "http://u:pw@h:1"), "invalid peer URL: use http"),
        (("member", "remove", "0"), "'0' is not a whole number from 1 to 9"),
        (("member", "promote", "1", "--wait", "nan"), "is not a number from 0 on"),
        (("get", "/k", "--timeout", "x"), "'x' is not a number; see"),
        (("nothing",), "No such command 'nothing'"),
        (("gett",), "Did you mean 'get'? See kvdbctl --help"),
        (("get", "/k", "--nothing"), "No such option"),
        (("watch", "--count", "0"), "'0' is not a whole number from 1 on"),
        (("get", "/k", "\u2014json"), "typographic dash"),
        (("completion", "tcsh"), "'tcsh' is not one of"),
    ],
)
def test_wrong_usage_is_one_line(
    shell: Shell, arguments: tuple[str, ...], why: str
) -> None:
    assert shell.run(*arguments) == (2, b"")
    assert why in shell.error
    assert shell.error.startswith("kvdbctl: ")
    assert shell.error.count("\n") == 1


@pytest.mark.parametrize("arguments", [(), ("member",), ("snapshot",)])
def test_without_a_command_help_is_shown(
    shell: Shell, arguments: tuple[str, ...]
) -> None:
    assert shell.run(*arguments) == (2, b"")
    assert "commands:" in shell.error.lower()


def test_errors_in_json(shell: Shell) -> None:
    def error(*arguments: str) -> Any:
        status, out = shell.run(*arguments)
        assert out == b""
        found = json.loads(shell.error)
        assert found.pop("exit_status") == status
        return found

    shell.run("put", "/k", "v")
    found = error("put", "/k", "w", "--if-revision", "9", "--json")
    assert found == {
        "error": "the key was last changed at revision 2",
        "endpoint": shell.cluster.endpoints[0],
        "hint": "Read the key again and retry.",
        "reason": "condition-failed",
    }
    assert "Missing argument" in error("--json", "get")["error"]
    assert "No such option" in error("get", "/k", "--nothing", "--json")["error"]
    assert "requires either" in error("put", "/k", "--json")["error"]


def test_aliases(shell: Shell) -> None:
    shell.run("put", "/k", "v")
    assert shell.run("ls") == (0, b"/k\n")
    assert shell.run("member", "ls") == shell.run("member", "list")
    assert shell.run("del", "/k") == (0, b"revision 3\n")
    assert shell.run("leader", "ls")[0] == 2


def test_colours_and_narrow_tables(shell: Shell) -> None:
    shell.on_terminal = shell.in_colour = True
    shell.cluster.members[2].stop()
    out = shell.run("health")[1].decode()
    assert "\x1b[31mhttp://member2.test:12380 is not healthy: connection ref" in out
    assert out.count("\x1b") == 2
    shell.in_colour = False
    assert b"\x1b" not in shell.run("health")[1]
    shell.width = 50
    found = lines(shell.run("status")[1])
    assert found[0] == ["ID", "ROLE", "CLIENTS", "LAG"]
    shell.width = 1
    assert lines(shell.run("member", "list")[1])[0] == ["ID", "ROLE", "CLIENTS"]


def test_unavailable_cluster(shell: Shell) -> None:
    for member in shell.cluster.members.values():
        member.stop()
    assert shell.run("get", "/k", "--timeout", "1") == (6, b"")
    assert shell.error == (
        "kvdbctl: http://member1.test:12380: connection refused;"
        " http://member2.test:12380: connection refused;"
        " http://member3.test:12380: connection refused."
        " Check that a majority of the members is running and reachable."
        " With --stale, one member is enough, but its data may be out of date.\n"
    )


def test_unknown_outcome_can_be_retried(shell: Shell) -> None:
    for member in shell.cluster.members.values():
        member.failure = UnknownInside("it was not in time")
    assert shell.run("put", "/k", "v", "--timeout", "1") == (7, b"")
    match = re.search(r"--idempotency-key ([0-9a-f]{32})\]", shell.error)
    assert match is not None, shell.error
    for member in shell.cluster.members.values():
        member.failure = None
    assert shell.run("put", "/k", "v", "--idempotency-key", match[1])[0] == 0


def test_unknown_outcome_of_a_membership_change_can_be_retried(shell: Shell) -> None:
    for member in shell.cluster.members.values():
        member.failure = UnknownInside("it was not in time")
    words = ("member", "add", "4", "http://h:4")
    assert shell.run(*words, "--timeout", "1") == (7, b"")
    match = re.search(r"--idempotency-key ([0-9a-f]{32})\]", shell.error)
    assert match is not None, shell.error
    for member in shell.cluster.members.values():
        member.failure = None
    for _ in range(2):
        assert shell.run(*words, "--idempotency-key", match[1])[0] == 0


@pytest.mark.parametrize(
    ("status", "code"), [(401, 5), (403, 5), (400, 4), (409, 4), (302, 8)]
)
def test_exit_status_of_refusals(shell: Shell, status: int, code: int) -> None:
    put_script(shell.cluster, 1, answer(status, b'{"detail": "why", "hint": "Do."}'))
    assert shell.run("get", "/k") == (code, b"")
    assert shell.error.startswith("kvdbctl: why (http://member1.test:12380). ")


def test_exit_status_of_full_disks(shell: Shell) -> None:
    for member in shell.cluster.members.values():
        member.is_full = True
    assert shell.run("put", "/k", "v") == (6, b"")
    assert "no space on the disk" in shell.error
    assert "Free disk space on these members." in shell.error


def test_an_invalid_value_is_a_usage_error(shell: Shell) -> None:
    assert shell.run("put", "/k", "v", "--idempotency-key", "ä")[0] == 2
    assert "printable ASCII" in shell.error


def test_a_full_output_device_is_one_line(shell: Shell) -> None:
    class Full(io.BytesIO):
        def write(self, data: Any) -> int:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    shell.run("put", "/k", "v")
    for words in (
        *(["get", "/k"], ["list"], ["status"], ["health"], ["put", "/k", "v"]),
        *(["watch", "--since", "0"], ["member", "list"]),
        *(["bench", "--seconds", "0.1"], ["leader", "transfer"], ["delete", "/k"]),
    ):
        if words[0] == "bench":
            slow_down(shell.cluster)
        assert shell.run(*words, output=Full())[0] == 9, words
        assert (
            re.sub("kvdbctl: watching .*\n", "", shell.error)
            == "kvdbctl: the output cannot be written: No space left on device\n"
        )


def test_endless_input_is_bounded(shell: Shell) -> None:
    assert shell.run("put", "/k", "--file", "/dev/zero") == (2, b"")
    assert "/dev/zero has more than 8388608 bytes" in shell.error
    assert shell.run("put", "/k", "-", input=bytes((8 << 20) + 1)) == (2, b"")
    assert "standard input has more than 8388608 bytes" in shell.error
    assert shell.run("put", "/k", "-", input=bytes(1 << 20))[0] == 0


def test_a_server_that_is_not_kvdb(shell: Shell) -> None:
    """Any web server may return 404."""
    for words in (("get", "/k"), ("put", "/k", "v"), ("status",)):
        put_script(shell.cluster, 1, answer(404, b"<p>not found</p>"))
        assert shell.run(*words)[0] == 8, words
        assert "Check that the endpoint is a kvdb member." in shell.error
    put_script(shell.cluster, 1, answer(404, b"<p>not found</p>"))
    status, out = shell.run("health")
    assert status == 1
    assert b"http://member1.test:12380 is not healthy: " in out


def test_a_closed_pipe_is_not_an_error(shell: Shell) -> None:
    class Closed(io.BytesIO):
        def write(self, data: Any) -> int:
            raise BrokenPipeError

    shell.run("put", "/k", "v")
    assert shell.run("get", "/k", output=Closed())[0] == 141
    assert shell.error == ""


def test_errors_name_the_endpoint_once() -> None:
    first = Unavailable("http://h:1: gone", endpoint="http://h:1", hint="Look.")
    assert line_of(first) == "http://h:1: gone. Look."
    assert line_of(Unavailable("gone.", endpoint="http://h:1")) == "gone. (http://h:1)"
    assert line_of(OutcomeUnknown("?", "k")) == "? [--idempotency-key k]"


# Options of all commands.


def options(*arguments: str, **environment: str) -> Any:
    """The client created from a command line."""
    asked = read(
        arguments, StandardStreams(io.BytesIO(), io.BytesIO(), io.StringIO(), False)
    )
    assert isinstance(asked, ParsedCommand)
    return make_client(asked.kept, Clock(), environment.get)


def headers(client: Any) -> dict[str, str]:
    found: dict[str, str] = client._calls.transport.headers
    return found


def test_options_before_and_after_the_subcommand(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    default = options("get", "/k")
    assert list(default.endpoints) == ["http://127.0.0.1:12380"]
    assert default._calls.timeout == 8
    monkeypatch.setenv("KVDB_ENDPOINTS", "a:1,b:2")
    assert list(options("get", "/k").endpoints) == ["http://a:1", "http://b:2"]
    before = options("--endpoints", "c:1", "get", "/k")
    assert list(before.endpoints) == ["http://c:1"]
    both = options("--endpoints", "c:1", "member", "list", "--endpoints", "d:1")
    assert list(both.endpoints) == ["http://d:1"]
    assert options("get", "/k", "--timeout", "7")._calls.timeout == 7


def test_secrets_come_from_files_and_the_environment(tmp_path: Path) -> None:
    (tmp_path / "t").write_text("from-file\n")
    file = str(tmp_path / "t")
    assert "Authorization" not in headers(options("health"))
    found = headers(options("health", KVDB_TOKEN="t"))
    assert found["Authorization"] == "Bearer t"
    found = headers(options("health", "--token-file", file, KVDB_TOKEN="t"))
    assert found["Authorization"] == "Bearer from-file"
    found = headers(options("health", "--user", "u", KVDB_PASSWORD="p", KVDB_TOKEN="t"))
    assert found["Authorization"] == "Basic dTpw"
    found = headers(options("health", "--user", "u", "--password-file", file))
    assert found["Authorization"] == "Basic dTpmcm9tLWZpbGU="


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("--timeout", "0"), "is not a positive"),
        (("--endpoints", "x y"), "not a valid endpoint"),
        (("--token-file", "/no/file"), "--token-file: /no/file cannot be read"),
        (("--user", "u"), "--password-file or KVDB_PASSWORD"),
        (("--password-file", __file__), "a password requires --user"),
        (("--token-file", __file__, "--password-file", __file__), "requires --user"),
        (("--endpoints", "http://u:h1d,den@h:1"), "use --user, and --password-file"),
        (("--cacert", "/no/file"), "/no/file cannot be read"),
        (("--cacert", __file__), "no PEM certificate found"),
        (("--cert", __file__), "and its private key"),
        (("--key", __file__), "the certificate of the private key"),
    ],
)
def test_invalid_options_are_named(arguments: tuple[str, ...], why: str) -> None:
    with pytest.raises(click.UsageError) as caught:
        options("health", *arguments)
    assert why in caught.value.message
    assert not re.search("h1d|den@", caught.value.message)


def test_invalid_options_are_one_line(shell: Shell) -> None:
    errors = io.StringIO()
    streams = StandardStreams(io.BytesIO(), io.BytesIO(), errors, False)
    asked = read(("health", "--timeout", "-1"), streams)
    assert isinstance(asked, ParsedCommand)

    def make(kept: dict[str, Any], reactor: Any) -> Client:
        return make_client(kept, reactor, lambda name: None)

    work = perform(asked, shell.cluster.reactor, streams, make)
    assert shell.cluster.run(work) == 2
    assert errors.getvalue().count("\n") == 1


def test_version_and_help(shell: Shell, capsys: pytest.CaptureFixture[str]) -> None:
    assert shell.run("--version") == (0, b"")
    assert capsys.readouterr().out == f"kvdbctl {__version__}\n"
    assert shell.run("version") == (0, b"")
    assert capsys.readouterr().out == f"kvdbctl {__version__}\n"
    assert shell.run("version", "--json") == (0, b"")
    assert json.loads(capsys.readouterr().out) == {"version": __version__}
    assert shell.run("get", "-h") == (0, b"")
    assert "--stale" in capsys.readouterr().out


@pytest.mark.parametrize("name", ["bash", "zsh", "fish"])
def test_shell_completion(
    shell: Shell,
    name: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("KVDB_ENDPOINTS", "no endpoint")
    monkeypatch.setenv("KVDB_CACERT", "/no/file")
    streams = StandardStreams(
        io.BytesIO(), io.BytesIO(), io.StringIO(), on_terminal=False
    )
    assert read(("completion", name), streams) == 0, "it asks no cluster"
    assert "_KVDBCTL_COMPLETE" in capsys.readouterr().out


# Commands of other packages.


@pytest.mark.parametrize(
    ("group", "words"), [(commands.tree, []), (commands.snapshot, ["snapshot"])]
)
def test_commands_are_listed_as_they_describe_themselves(shell, group, words):
    for name in group.list_commands(click.Context(group)):
        listed = group.commands[name]
        _, command, _ = group.resolve_command(click.Context(group), [name])
        assert command.callback is not None
        assert command.name == name
        assert command.get_short_help_str(200) == listed.get_short_help_str(200)
        assert shell.run(*words, name, "--help")[0] == 0


# Formatting.


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"plain text", "plain text"),
        ("ä €".encode(), "ä €"),
        (b"a\x1b[31m", "a\\x1b[31m"),
        (b"back\\slash", "back\\x5cslash"),
        (b"\xff\n", "\\xff\\x0a"),
        ("\u202e\u00a0".encode(), "\\xe2\\x80\\xae\\xc2\\xa0"),
    ],
)
def test_control_characters_are_escaped(data: bytes, text: str) -> None:
    assert escaped(data) == text


def test_sizes_and_tables() -> None:
    texts = [size_text(count) for count in (None, 0, 1023, 1024, 1536, 5 << 30)]
    assert texts == [None, "0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 GiB"]
    assert size_text(3 << 50) == "3072.0 TiB"
    rows = [(1, "x"), (10, None)]
    assert table(("ID", "NAME"), rows, ("ID",)) == ["ID  NAME", " 1  x", "10  -"]
    for width, head in ((8, "ID  NAME"), (7, "ID"), (1, "ID")):
        assert table(("ID", "NAME"), rows, (), ("NAME",), width)[0] == head
