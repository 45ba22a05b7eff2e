"""Leases, locks, elections and transactions on the command line."""

from __future__ import annotations

import io
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
from attrs import define, field
from twisted.internet.defer import CancelledError, Deferred

from kvdb.api.rest.context import RestSettings
from kvdb.tools.cli.keys.locks import TAKEN_SECONDS
from kvdb.tools.cli.main import ParsedCommand, StandardStreams, perform, read
from tests.support.shell import Shell


@pytest.fixture
def shell() -> Shell:
    return Shell()


def test_lease_commands(shell: Shell) -> None:
    status, out = shell.run("lease", "create", "30")
    lease = out.decode().strip()
    assert (status, len(lease)) == (0, 16)
    assert shell.run("put", "/a", "v", "--lease", lease)[0] == 0
    shell.cluster.advance(10)
    assert shell.run("lease", "show", lease) == (0, b"20.0 of 30 seconds left\n/a\n")
    found = shell.json("lease", "show", lease)
    assert found["keys"] == [{"key": "/a"}]
    assert shell.run("lease", "renew", lease) == (0, b"it ends in 30 seconds\n")
    assert shell.run("lease", "list")[1].decode().splitlines() == [
        "ID                SECONDS  LEFT",
        f"{lease}       30  30.0",
    ]
    assert shell.json("lease", "list") == {
        "id": lease,
        "ttl": 30,
        "seconds_left": 30.0,
        "has_keys": True,
    }
    assert shell.run("lease", "end", lease)[0] == 0
    assert shell.run("get", "/a")[0] == 1
    assert shell.run("lease", "end", lease)[0] == 1
    assert "lease not found" in shell.error
    assert shell.run("lease", "end", "xyz")[0] == 2
    assert "'xyz' is not a lease id" in shell.error


def test_the_list_says_which_leases_have_no_keys(shell: Shell) -> None:
    used, empty = (shell.json("lease", "create", "30")["id"] for _ in range(2))
    shell.run("put", "/a", "v", "--lease", used)
    lines = shell.run("lease", "list")[1].decode().splitlines()
    assert [len(line.split()) for line in lines] == [3, 3, 3]
    assert "leases without keys: 1 of 2" in shell.error
    assert shell.json("lease", "list", "--without-keys")["id"] == empty
    shell.on_terminal = True
    rows = [
        line.split() for line in shell.run("lease", "list")[1].decode().splitlines()
    ]
    assert {row[0]: row[3] for row in rows} == {
        "ID": "KEYS",
        used: "yes",
        empty: "none",
    }


def test_keep_alive_ends_with_the_lease(shell: Shell) -> None:
    lease = shell.json("lease", "create", "9")["id"]
    client = shell.cluster.client()
    shell.cluster.reactor.callLater(
        50, lambda: Deferred.fromCoroutine(client.end_lease(lease))
    )
    assert shell.run("lease", "keep-alive", lease)[0] == 1
    assert f"lease {lease} has ended" in shell.error
    assert 50 <= shell.cluster.reactor.seconds() <= 55


def test_put_with_a_ttl(shell: Shell) -> None:
    assert shell.run("put", "/a", "v", "--ttl", "5")[0] == 0
    shell.cluster.advance(9)
    assert shell.run("get", "/a")[0] == 1
    assert shell.run("put", "/a", "v", "--ttl", "5", "--lease", "1")[0] == 2


def test_prefixes(shell: Shell) -> None:
    for key in ("/a/1", "/a/2", "/b"):
        shell.run("put", key, "v")
    revision = shell.json("put", "/a/1", "w")["revision"]
    assert shell.run("get", "/a", "--prefix") == (0, b"/a/1\tw\n/a/2\tv\n")
    past = ("--revision", str(revision - 1))
    assert shell.run("get", "/a", "--prefix", *past)[1] == b"/a/1\tv\n/a/2\tv\n"
    assert shell.run("list", "--reverse", "--limit", "2")[1] == b"/b\n/a/2\n"
    assert shell.run("list", "/a", "--count") == (0, b"2\n")
    assert shell.json("list", "--count") == {"count": 3}
    assert shell.run("list", "--count", "--values")[0] == 2
    done = f"2 deleted, revision {revision + 1}\n".encode()
    assert shell.run("delete", "/a", "--prefix") == (0, done)
    assert shell.json("delete", "/", "--prefix")["deleted"] == 1
    out = shell.run("watch", "--since", "1", "--count", "1", "--keys-only")[1]
    assert out == b"2  put     /a/1\n"


def test_compact(shell: Shell) -> None:
    revision = shell.json("put", "/a", "1")["revision"]
    shell.run("put", "/a", "2")
    assert shell.run("compact", str(revision + 1))[0] == 0
    assert shell.run("get", "/a", "--revision", str(revision))[0] == 4
    assert shell.run("compact", str(revision))[0] == 4


def test_txn(shell: Shell, tmp_path: Path) -> None:
    revision = shell.json("put", "/a", "1")["revision"]
    document = {
        "if": [{"key": "/a", "revision": revision}],
        "then": [{"put": "/a", "value": "2"}, {"delete": "/b"}, {"get": "/a"}],
        "else": [{"get": "/a"}, {"get": "/b"}],
    }
    body = json.dumps(document).encode()
    done = f"succeeded, revision {revision + 1}\n{revision + 1}\n0\n/a\t2\n"
    assert shell.run("txn", input=body) == (0, done.encode())
    file = tmp_path / "txn.json"
    file.write_bytes(body)
    status, out = shell.run("txn", str(file))
    assert status == 3
    found = f"the compares do not hold, revision {revision + 1}\n/a\t2\n(not found)\n"
    assert out == found.encode()
    out = shell.run("txn", str(file), "--json")[1]
    assert json.loads(out)["results"][1] is None
    assert shell.run("txn", input=b"[]")[0] == 2
    assert shell.run("txn", input=b'{"when": []}')[0] == 4
    assert shell.run("txn", str(tmp_path / "none"))[0] == 2


def test_txn_prints_lists(shell):
    lists = [{"list": "/", "limit": 1}, {"list": "/b", "keys_only": True}]
    puts = [{"put": key, "value": "1"} for key in ("/a", "/b")]
    body = json.dumps({"then": puts + lists}).encode()
    status, out = shell.run("txn", input=body)
    assert status == 0
    assert out.endswith(b"/a\t1\n(1 listed, and there may be more)\n/b\n(1 listed)\n")
    cut, whole = json.loads(shell.run("txn", "--json", input=body)[1])["results"][2:]
    assert ([one["value"] for one in cut["keys"]], cut["complete"]) == (["1"], False)
    assert ([one["key"] for one in whole["keys"]], whole["complete"]) == (["/b"], True)


@define
class FakeProcess:
    """@ivar sent: the seconds that it got to stop; it ends at once."""

    reactor: Any
    command: Sequence[str]
    environment: Mapping[str, str]
    ended: Deferred[int] = field(factory=Deferred)
    sent: list[float] = field(factory=list)

    def stop(self, seconds: float) -> None:
        if not self.sent:
            self.sent.append(seconds)
            self.reactor.callLater(0, self.ended.callback, 0)


@define
class Processes:
    """Starts processes that end after `seconds` with `status`."""

    shell: Shell
    status: int = 0
    seconds: float = 5.0
    started: list[FakeProcess] = field(factory=list)

    def start(self, command: Sequence[str], more: Mapping[str, str]) -> FakeProcess:
        process = FakeProcess(self.shell.cluster.reactor, command, more)
        self.started.append(process)
        if self.seconds:
            reactor = self.shell.cluster.reactor
            reactor.callLater(self.seconds, process.ended.callback, self.status)
        return process


def test_lock_runs_a_command(shell: Shell) -> None:
    processes = Processes(shell, 7)
    shell.start = processes.start
    assert shell.run("lock", "/jobs", "--", "sh", "-c", "exit")[0] == 7
    [process] = processes.started
    assert process.command == ("sh", "-c", "exit")
    names = ("KVDB_LOCK_REVISION", "KVDB_LOCK_KEY", "KVDB_LOCK_LEASE")
    revision, key, lease = (process.environment[name] for name in names)
    assert int(revision) > 1
    assert key == f"/jobs/{int(lease, 16):x}"
    assert shell.run("get", key)[0] == 1, "the lock is released"
    assert shell.run("lock", "/jobs", "--", "no-such-command")[0] == 2
    assert "command not found" in shell.error
    assert shell.run("lock", "/jobs")[0] == 2


@pytest.mark.parametrize("seconds", [0, 2.5])
def test_lock_gives_up(shell, seconds):
    processes = Processes(shell)
    shell.start, cluster = processes.start, shell.cluster
    command = "lock", "--wait", str(seconds), "/jobs", "--", "sh"
    holder = cluster.run(cluster.client().lock("/jobs").__aenter__())
    begun = cluster.reactor.seconds()
    assert shell.run(*command)[0] == 75
    assert cluster.reactor.seconds() - begun == pytest.approx(seconds, abs=0.1)
    assert (processes.started, len(cluster.store.leases.by_id)) == ([], 1)
    cluster.run(holder.release())
    assert shell.run(*command)[0] == 0
    for member in cluster.members.values():
        member.stop()
    assert shell.run(*command)[0] == 6


def test_lock_does_without_a_value_that_the_cluster_refuses(monkeypatch):
    small = RestSettings(max_value_bytes=4)
    monkeypatch.setattr("kvdb.client.testing.RestSettings", lambda: small)
    shell = Shell()
    processes = Processes(shell, 7)
    shell.start = processes.start
    assert shell.run("lock", "/jobs", "--", "sh")[0] == 7
    assert (len(processes.started), len(shell.cluster.store.leases.by_id)) == (1, 0)


def test_a_short_wait_gets_past_a_hung_member(shell):
    shell.start = Processes(shell).start
    shell.cluster.members[1].freeze()
    assert shell.run("lock", "--wait", "0.5", "/jobs", "--", "sh")[0] == 0


def test_a_lost_lock_ends_the_command(shell: Shell) -> None:
    processes = Processes(shell, seconds=0)
    shell.start = processes.start

    def end_lease() -> None:
        [lease] = shell.cluster.store.leases.by_id
        client = shell.cluster.client()
        Deferred.fromCoroutine(client.end_lease(f"{lease:x}"))

    shell.cluster.reactor.callLater(20, end_lease)
    assert shell.run("lock", "/jobs", "--", "sh")[0] == 1
    assert processes.started[0].sent == [TAKEN_SECONDS]
    assert "the lock is lost" in shell.error


def test_a_command_is_stopped_before_its_lease_expires(shell: Shell) -> None:
    processes = Processes(shell, seconds=0)
    shell.start = processes.start
    for member in shell.cluster.members.values():
        shell.cluster.reactor.callLater(1, member.stop)
    assert shell.run("lock", "/jobs", "--", "sh")[0] == 1
    assert processes.started[0].sent == [pytest.approx(2, abs=0.1)]


def test_a_deleted_key_ends_the_command(shell: Shell) -> None:
    shell.start = Processes(shell, seconds=0).start
    deletion = shell.cluster.client().delete_prefix("/jobs/")
    shell.cluster.reactor.callLater(1, Deferred.fromCoroutine, deletion)
    assert shell.run("lock", "/jobs", "--", "sh")[0] == 1
    assert shell.cluster.reactor.seconds() < 2


@pytest.mark.parametrize(
    "command", [("lock", "/jobs", "--", "sh"), ("elect", "/jobs", "here")]
)
@pytest.mark.parametrize(
    ("options", "end"), [((), "never expires"), (("--ttl", "900"), "lasts as long")]
)
def test_an_ordinary_key_ahead_is_named_once(shell, command, options, end):
    shell.start = Processes(shell, seconds=0).start
    for key in "/jobs/a", "/jobs/b", "/jobs/0/deeper":
        shell.run("put", key, "v", *options)
    client, reactor = shell.cluster.client(), shell.cluster.reactor
    reactor.callLater(0.5, Deferred.fromCoroutine, client.put("/jobs/later", "v"))
    reactor.callLater(100, Deferred.fromCoroutine, client.delete_prefix("/jobs/"))
    assert shell.run(*command)[0] == 1
    assert shell.error.count("ordinary key") == 1
    assert f"the ordinary key /jobs/a (and 1 more), which {end}" in shell.error


def test_a_holder_is_no_ordinary_key_until_it_loses_the_lease(shell):
    shell.start = Processes(shell).start
    client, reactor = shell.cluster.client(), shell.cluster.reactor
    lease = shell.cluster.run(client.create_lease(900))
    key = f"/jobs/{int(lease, 16):x}"
    for is_overwritten in False, True:
        shell.run("put", key, "", "--lease", lease)
        if is_overwritten:
            reactor.callLater(10, Deferred.fromCoroutine, client.put(key, ""))
        reactor.callLater(100, Deferred.fromCoroutine, client.delete(key))
        assert shell.run("lock", "--json", "/jobs", "--", "sh")[0] == 0
        holder, *others = shell.error.splitlines()
        assert f"held by lease {lease}" in holder
        named = [json.loads(line)["key"] for line in others]
        assert named == ([key] if is_overwritten else [])


def test_elect_ends_when_its_key_is_deleted(shell: Shell) -> None:
    deletion = shell.cluster.client().delete_prefix("/leader/")
    shell.cluster.reactor.callLater(1, Deferred.fromCoroutine, deletion)
    assert shell.run("elect", "/leader", "here")[0] == 1
    assert "its key was deleted" in shell.error
    assert shell.cluster.reactor.seconds() < 2


def test_elect_leads_until_interrupted(shell: Shell) -> None:
    output, errors = io.BytesIO(), io.StringIO()
    streams = StandardStreams(io.BytesIO(), output, errors, False)
    asked = read(["elect", "/leader", "here"], streams)
    assert isinstance(asked, ParsedCommand)
    client = shell.cluster.client()
    work = perform(asked, shell.cluster.reactor, streams, lambda *_: client)
    running = Deferred.fromCoroutine(work)
    shell.cluster.advance(60)
    leader = shell.cluster.run(shell.cluster.client().owner("/leader"))
    assert leader is not None
    assert leader.value == b"here"
    told = f"elected, revision {leader.create_revision}\n"
    assert output.getvalue() == told.encode()
    running.cancel()
    with pytest.raises(CancelledError):
        shell.cluster.run(running)
    assert shell.cluster.run(shell.cluster.client().owner("/leader")) is None
