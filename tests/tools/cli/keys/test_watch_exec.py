"""`kvdbctl watch --exec` against members in memory, with a scripted command."""

import json
from itertools import pairwise

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from kvdb.client import Forbidden, Unauthorized, txn
from kvdb.client.client import Client
from kvdb.tools.cli.keys import watch_exec
from tests.support.shell import Shell


class Follower:
    """Runs the real job.  Its command takes `seconds`, and fails while `is_broken`."""

    def __init__(self):
        self.shell = Shell()
        self.cluster = self.shell.cluster
        self.client = self.cluster.client()
        self.inputs, self.starts = [], []
        self.seconds, self.is_broken = 0.1, False

    async def run_shell(self, reactor, command, limit_seconds, data, stop_seconds):
        self.inputs.append(json.loads(data))
        self.starts.append(reactor.seconds())
        await self.sleep(self.seconds)
        return "exit status 1" if self.is_broken else None

    def sleep(self, seconds):
        return deferLater(self.cluster.reactor, seconds)

    def set_members(self, verb):
        for member in self.cluster.members.values():
            getattr(member, verb)()

    def follow(self, story, monkeypatch):
        """Follow /p/ until the coroutine function `story` ends; return the notes."""
        real = watch_exec.follow

        async def follow(*arguments):
            following = Deferred.fromCoroutine(real(*arguments))
            await self.sleep(1)
            await story()
            await self.sleep(20)
            assert not following.called
            following.addErrback(lambda _: None).cancel()
            await following

        monkeypatch.setattr(watch_exec, "follow", follow)
        monkeypatch.setattr(watch_exec, "run_shell", self.run_shell)
        assert self.shell.run("watch", "/p/", "--exec", "x") == (0, b"")
        return [one.removeprefix("kvdbctl: ") for one in self.shell.error.splitlines()]


@pytest.fixture
def f():
    return Follower()


def test_it_runs_at_the_start_and_once_for_each_difference(f, monkeypatch):
    async def story():
        await f.client.txn([], [txn.Put(f"/p/{n}", "é\n") for n in "ab"])
        await f.sleep(1)
        await f.client.put("/p/a", "é\n")
        await f.client.put("/other", "1")
        await f.sleep(1)
        await f.client.delete("/p/a")

    assert f.follow(story, monkeypatch) == []
    assert f.inputs == [{}, {"a": "é\n", "b": "é\n"}, {"b": "é\n"}]


def test_changes_during_a_run_cause_one_more_with_the_newest_keys(f, monkeypatch):
    f.seconds = 5

    async def story():
        for number in range(9):
            await f.client.put("/p/a", str(number))

    f.follow(story, monkeypatch)
    assert f.inputs == [{}, {"a": "8"}]
    assert f.starts[1] - f.starts[0] >= 5


def test_a_failure_is_repeated_with_growing_and_bounded_pauses(f, monkeypatch):
    f.seconds, f.is_broken = 0, True

    async def story():
        for _ in range(20):  # writes that change nothing shorten no pause
            await f.client.txn([], [txn.Delete("/p/a"), txn.Put("/other", "1")])
            await f.sleep(5)
        f.is_broken = False
        await f.sleep(60)

    notes = f.follow(story, monkeypatch)
    pauses = [round(b - a) for a, b in pairwise(f.starts)]
    assert pauses == [1, 2, 4, 8, 16, 30, 30, 30]
    assert notes[0] == "the command has failed (exit status 1): retrying in 1 s"
    assert notes[8:] == ["the command has succeeded"]


def test_a_change_ends_the_pause_after_a_failure(f, monkeypatch):
    f.is_broken = True

    async def story():
        await f.sleep(35)
        f.is_broken = False
        await f.client.put("/p/a", "1")
        await f.sleep(1)
        assert f.inputs[-1] == {"a": "1"}

    f.follow(story, monkeypatch)


def test_an_outage_and_a_compaction_cause_no_run(f, monkeypatch):
    f.cluster.run(f.client.put("/p/a", "1"))

    async def story():
        await f.client.put("/other", "1")
        f.cluster.compact(await f.client.put("/other", "2"))
        f.set_members("stop")
        await f.sleep(300)
        f.set_members("start")
        await f.sleep(60)
        assert f.inputs == [{"a": "1"}]
        await f.client.put("/p/a", "2")

    lost, cause, found = f.follow(story, monkeypatch)
    assert f.inputs == [{"a": "1"}, {"a": "2"}]
    assert lost == "the connection to the cluster is lost: retrying"
    assert cause.startswith("the keys cannot be read: http://member")
    assert found == "following the keys again"


def test_it_waits_for_a_majority_at_its_start(f, monkeypatch):
    f.cluster.run(f.client.put("/p/a", "1"))
    _, *majority = f.cluster.members.values()
    for member in majority:
        member.stop()

    async def story():
        await f.sleep(120)
        assert f.inputs == []
        for member in majority:
            member.start()

    [note] = f.follow(story, monkeypatch)
    assert note.startswith("waiting for the cluster")
    assert f.inputs == [{"a": "1"}]


def test_what_is_not_text_is_left_out_and_named(f, monkeypatch):
    f.cluster.run(f.client.put("/p/a", "1"))

    async def story():
        await f.client.put(b"/p/\xff\n", "secret")
        await f.sleep(1)
        await f.client.put("/p/a", b"secret\xff")

    notes = f.follow(story, monkeypatch)
    assert f.inputs == [{"a": "1"}, {}]
    assert [one.split()[0] for one in notes] == ["/p/\\xff\\x0a", "/p/a"]
    assert "secret" not in f.shell.error


@pytest.mark.parametrize("kind", [Forbidden, Unauthorized])
def test_a_refusal_at_the_start_ends_it(f, monkeypatch, kind):
    class Refusing:
        def __anext__(self):
            return fail(kind("no"))

    monkeypatch.setattr(Client, "pages", lambda *_, **__: Refusing())
    assert f.shell.run("watch", "/p/", "--exec", "x")[0] == 5


@pytest.mark.parametrize(
    "words",
    [
        ["--exec", " "],
        ["--exec", "a", "--exec", "b"],
        ["--exec", "a", "--since", "0"],
        ["--exec", "a", "--exact"],
        ["--exec", "a", "--exec-timeout", "0"],
        ["--exec-timeout", "5"],
    ],
)
def test_options_that_make_no_sense_are_refused(f, words):
    assert f.shell.run("watch", "/p/", *words) == (2, b"")
    assert "--exec" in f.shell.error
