"""A rollback that asks the history for the changed keys makes the same plan."""

import random

import pytest

from kvdb.client.errors import Unavailable
from kvdb.client.operations import changed_keys
from kvdb.client.watch import Watch
from kvdb.common.fingerprint import fingerprint_of
from kvdb.common.key_range import with_prefix
from kvdb.core.store.commands import Delete, EndLease, GrantLease, Put
from kvdb.core.store.transaction import DeleteKeys, Transaction
from kvdb.tools.transfer import rollback_plan
from kvdb.tools.transfer.rollback_plan import Plan, Planner
from tests.support.shell import Shell

KEYS = [b"/a/%03d" % number for number in range(120)]


@pytest.fixture
def shell(monkeypatch):
    monkeypatch.setattr(rollback_plan, "LARGE_PREFIX_KEYS", 1)
    monkeypatch.setattr(rollback_plan, "KEYS_PER_CHANGE", 1)
    monkeypatch.setattr(rollback_plan, "KEYS_PER_REQUEST", 2)
    return Shell()


def apply(shell, *commands):
    for command in commands:
        shell.cluster.apply(command)
    return shell.cluster.store.revision


def fill(shell):
    return apply(shell, *(Put(key, b"old") for key in KEYS))


def plans(shell, monkeypatch, revision, *options, current=None, write=lambda: None):
    """
    Check that both ways have the same result, and return its exit status, its steps,
    and the number of keys that were compared by way of the history.

    @param write: called whenever a comparison reads.
    """
    current = current or shell.cluster.store.revision
    results, compared, steps = [], [], []
    add, compare, call = Plan.add, Planner._add, Watch._advance

    async def current_revision(*_):
        return current

    def writing(function):
        return lambda *arguments: (write(), function(*arguments))[1]

    for large in (10**9, 1):
        compared.clear()
        steps.clear()
        with monkeypatch.context() as patch:
            patch.setattr(rollback_plan, "LARGE_PREFIX_KEYS", large)
            patch.setattr(
                "kvdb.tools.cli.keys.rollback.current_revision", current_revision
            )
            patch.setattr(Plan, "add", lambda *a: steps.append(a[1]) or add(*a))
            patch.setattr(Planner, "_add", lambda *a: compared.append(1) or compare(*a))
            patch.setattr(rollback_plan, "_records", writing(rollback_plan._records))
            patch.setattr(Watch, "_advance", writing(call))
            words = "/a/", f"--revision={revision}", "--dry-run", "--json", *options
            status, output = shell.run("rollback", *words)
        results.append((status, [*steps], output, shell.error))
    assert results[0] == results[1]
    return status, steps, len(compared)


@pytest.mark.parametrize("seed", range(12))
def test_both_ways_give_the_same_plan(shell, monkeypatch, seed):
    choose = random.Random(seed)

    def put(key):
        return Put(key, choose.choice([b"", b"v"]), lease=choose.choice([0, 0, 0, 8]))

    def change():
        key = choose.choice([*KEYS, b"/a/", b"/a0", b"/b"]) + choose.choice([b"", b"x"])
        ten = Transaction(success=(DeleteKeys(with_prefix(key[:5] + b"7")),))
        apply(shell, choose.choice([put(key), put(key), Delete(key), ten]))

    apply(shell, GrantLease(7, 600), GrantLease(8, 600), *map(put, KEYS))
    good = apply(shell, *(Put(key, b"v", lease=7) for key in choose.sample(KEYS, 4)))
    for _ in range(3 * seed):
        change()
    if seed % 3:
        apply(shell, EndLease(7))
    if seed % 2:
        shell.cluster.compact(good)
    options = choose.sample(["--ended-leases", "--live-leases"], choose.randint(0, 2))
    write = change if seed % 4 < 2 else lambda: None
    status, _, compared = plans(shell, monkeypatch, good, *options, write=write)
    assert status == 0
    assert compared < len(KEYS) // 2


@pytest.mark.parametrize("changed", [b"/a/001", b"/b"])
@pytest.mark.parametrize("distance", [1, 2])
def test_a_compacted_revision_is_refused(shell, monkeypatch, changed, distance):
    good = fill(shell)
    shell.cluster.compact(apply(shell, *[Put(changed, b"")] * distance))
    assert plans(shell, monkeypatch, good)[0] != 0
    assert "compacted" in shell.error


def test_a_compaction_after_the_watch_has_begun_is_refused(shell, monkeypatch):
    good = fill(shell)
    bad = apply(shell, Put(b"/b", b""))
    watch = changed_keys.changed_keys

    async def then_compact(*arguments):
        keys = await watch(*arguments)
        shell.cluster.compact(bad)
        return keys

    monkeypatch.setattr(rollback_plan, "changed_keys", then_compact)
    assert shell.run("rollback", "/a/", f"--revision={good}")[0] != 0
    assert "compacted" in shell.error


def test_a_revision_after_the_current_one(shell, monkeypatch):
    current = fill(shell)
    assert plans(shell, monkeypatch, current + 1)[0] != 0
    assert "future" in shell.error
    later = apply(shell, Put(KEYS[0], b"new"))  # just after `current` was read
    assert len(plans(shell, monkeypatch, later, current=current)[1]) == 1


@pytest.mark.parametrize(
    "fault", ["refused", "silent", "other cluster", "long key", "many changes"]
)
def test_all_keys_are_compared_if_the_history_does_not_help(shell, monkeypatch, fault):
    async def refuse(_):
        raise Unavailable("too many watches")

    good = fill(shell)
    apply(shell, Put(KEYS[0], b"new"))
    if fault == "refused":
        monkeypatch.setattr(Watch, "_connect", refuse)
    elif fault == "silent":
        monkeypatch.setattr(Watch, "_handle", lambda *_: None)
    elif fault == "other cluster":
        connected = Watch._connected

        def elsewhere(watch, *opened):
            connected(watch, *opened)
            watch._fingerprint = fingerprint_of(0xBAD, {1: 1})

        monkeypatch.setattr(Watch, "_connected", elsewhere)
    elif fault == "long key":
        apply(shell, Put(b"/a/" + b"x" * 5000, b""))
    else:
        monkeypatch.setattr(rollback_plan, "MAX_CHANGES", 0)
    status, steps, compared = plans(shell, monkeypatch, good)
    assert (status, steps[0].key) == (0, KEYS[0])
    assert compared >= len(KEYS)


def test_a_large_revision_is_not_read_to_its_end(shell):
    good = apply(shell, *(Put(b"/a/%04d" % n + b"x" * 500, b"") for n in range(3000)))
    bad = apply(shell, Transaction(success=(DeleteKeys(with_prefix(b"/a/")),)))
    watch = shell.cluster.client().watch(b"/a/", since=good, keys_only=True)
    assert shell.cluster.run(changed_keys.changed_keys(watch, bad, 10)) is None
    assert watch.revision == good
