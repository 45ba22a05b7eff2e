"""What a watched mapping reports after its change callback has raised an exception."""

import asyncio

import pytest
from twisted.internet.defer import Deferred

from kvdb.client.aio import testing as aio_testing
from kvdb.client.sync import testing as sync_testing
from kvdb.client.testing import FakeCluster


class Program:
    """
    A mapping of the blocking client, whose callback fails while `is_failing` is set.

    @ivar changes: what the callback has received.
    """

    def __init__(self, contents=(), is_failing=False):
        self.cluster = sync_testing.FakeCluster()
        self.client = self.cluster.client()
        self.changes, self.is_failing = [], is_failing
        for name in contents:
            self.client.put(f"/m/{name}", "0")
        self.client.watched_mapping("/m/", decode=int, on_change=self.on_change).start()
        self.cluster.advance(1)

    def on_change(self, change):
        self.changes.append(change)
        if self.is_failing:
            raise OSError("cannot apply the change")

    def change(self, name, value, *, fails=False):
        """Write a key, or delete it with None, and return the callback's argument."""
        self.is_failing, calls = fails, len(self.changes)
        if value is None:
            self.client.delete(f"/m/{name}")
        else:
            self.client.put(f"/m/{name}", value)
        self.cluster.advance(60)
        change, *alone = self.changes[calls:]
        is_repeated = fails and change.keys != {name}
        assert [one.keys for one in alone] == ([{name}] if is_repeated else [])
        assert value is not None or all(name in one.before for one in alone)
        return change


def test_failed_changes_are_merged_until_a_call_returns():
    program = Program(["written", "deleted", "broken"])
    for name, value in (("written", "1"), ("deleted", None), ("broken", "x")):
        program.change(name, value, fails=True)
    merged = program.change("new", "2")
    assert merged.keys == {"written", "deleted", "broken", "new"}
    assert merged.before is program.changes[0].after
    assert merged.after == {"written": 1, "broken": 0, "new": 2}
    following = program.change("new", "3")
    assert following.keys == {"new"}
    assert following.before == merged.after


def test_the_first_contents_are_reported_again():
    change = Program(["a"], is_failing=True).change("b", "1")
    assert (change.before, change.keys) == ({}, {"a", "b"})


def test_a_key_that_only_a_failed_call_has_seen_is_reported_as_deleted():
    program = Program()
    program.change("a", "1", fails=True)
    assert program.change("a", None).keys == {"a"}


def test_keys_that_come_and_go_do_not_pile_up_behind_a_failing_callback():
    program = Program()
    for name in "abcde":
        assert program.change(name, "1", fails=True).keys == {name}
        assert program.change(name, None, fails=True).keys == {name}


@pytest.mark.parametrize("end", ["raises", "is cancelled by a restart"])
def test_a_coroutine_that_does_not_finish_gets_its_keys_again(end):
    cluster, changes, busy = FakeCluster(), [], Deferred()
    client = cluster.client()

    async def on_change(change):
        changes.append(change.keys)
        if len(changes) == 1:
            await busy

    cluster.run(client.put("/m/a", ""))
    mapping = cluster.run(client.watched_mapping("/m/", on_change=on_change).start())
    cluster.run(client.put("/m/b", ""))
    cluster.advance(1)
    if end == "raises":
        busy.errback(OSError("cannot apply the change"))
    else:
        cluster.run(mapping.close())
        cluster.run(mapping.start())
    cluster.advance(1)
    assert changes == [{"a"}, {"a", "b"}]


@pytest.mark.parametrize("error", [OSError, asyncio.CancelledError])
def test_an_asyncio_callback_gets_its_keys_again(error):
    async def story():
        changes = asyncio.Queue()

        async def on_change(change):
            await changes.put(change.keys)
            raise error

        async with aio_testing.FakeCluster() as cluster:
            client = cluster.client()
            await client.put("/m/a", "")
            async with client.watched_mapping("/m/", on_change=on_change):
                assert await changes.get() == {"a"}
                await client.put("/m/b", "")
                assert await changes.get() == {"a", "b"}

    asyncio.run(story())


def test_a_key_that_keeps_failing_blocks_no_other():
    cluster, accepted, failing = sync_testing.FakeCluster(), [], set()

    def on_change(change):
        if change.keys & failing:
            raise OSError("cannot apply the change")
        accepted.append((change.keys, dict(change.before)))

    def put(name, value):
        client.put(f"/m/{name}", str(value))
        cluster.advance(1)

    client = cluster.client()
    put("a", 0)
    client.watched_mapping("/m/", decode=int, on_change=on_change).start()
    cluster.advance(1)
    failing.update("an")
    for value, name in enumerate("anbb", 1):
        put(name, value)
    assert [keys for keys, _ in accepted] == [{"a"}, {"b"}, {"b"}]
    failing.remove("n")
    put("n", 2)
    assert accepted.pop() == ({"n"}, {"a": 1, "b": 4})
    failing.clear()
    put("c", 5)
    put("c", 6)
    assert accepted[3] == ({"a", "c"}, {"a": 0, "b": 4, "n": 2})
    assert accepted[4][0] == {"c"}


def test_a_deletion_that_is_reported_alone_has_its_key_in_before():
    program = Program(["a", "b"], is_failing=True)
    program.change("b", None, fails=True)
    assert program.changes[-1].before == {"a": 0, "b": 0}
