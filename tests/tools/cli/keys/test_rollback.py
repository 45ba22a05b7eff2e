"""`kvdbctl rollback`, on a cluster in memory and on a real member."""

import io
import json
import os
import pty
import random
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError

from kvdb.client import txn
from kvdb.common.key_range import ALL_KEYS
from kvdb.core.store.commands import Delete, EndLease, GrantLease, Put
from kvdb.tools.cli.keys import rollback
from kvdb.tools.cli.runtime.reactor_run import Input, Run
from kvdb.tools.transfer.writer import Writer
from tests.support.access_files import ROLES, cheap
from tests.support.processes import PATIENCE
from tests.support.shell import Shell

LEASE = 2**63 + 5  # negative in etcd's API


@pytest.fixture
def shell():
    return Shell()


def apply(shell, *commands):
    """Apply commands to the store, and return its revision."""
    for command in commands:
        shell.cluster.apply(command)
    return shell.cluster.store.revision


def contents(shell):
    found = shell.cluster.store.range(ALL_KEYS, 10**6)
    return {key: record.value for key, record in found}


def roll_back(shell, revision, *more, **streams):
    return shell.run("rollback", "/a/", "--revision", str(revision), *more, **streams)


def answer_after(monkeypatch, action):
    """Confirm each rollback, after running `action` between preview and writes."""
    monkeypatch.setattr(rollback, "_confirmed", lambda *_: action() or True)


def make_a_mistake(shell):
    """Change keys in each way, and return the revision before that."""
    keys = b"/a/changed", b"/a/deleted", b"/a/same", b"/b"
    good = apply(shell, *(Put(key, b"old") for key in keys))
    puts = [Put(key, b"new") for key in (b"/a/changed", b"/a/created", b"/b")]
    apply(shell, Delete(b"/a/deleted"), *puts)
    return good


def test_the_preview_points_out_the_neighbours_of_a_directory(shell):
    good = apply(shell, Put(b"/a b", b"old"))
    apply(shell, Put(b"/a b", b"new"), Put(b"/a b/c", b"new"))
    command = "rollback", "/a b", f"--revision={good}", "--dry-run"
    shell.run(*command)
    assert "also includes" not in shell.error
    apply(shell, Put(b"/a by", b"new"))
    shell.run(*command)
    assert "/a b also includes /a by" in shell.error
    assert "give the prefix '/a b/'" in shell.error


def test_preview_rollback_and_undo(shell):
    good = make_a_mistake(shell)
    before = contents(shell)
    assert roll_back(shell, good, "--dry-run")[1].decode().splitlines() == [
        "keys that begin with /a/, from revision 9 back to revision 5:",
        "1 to write back (deleted since):",
        "  /a/deleted",
        "1 to overwrite (changed since):",
        "  /a/changed",
        "1 to delete (created since):",
        "  /a/created",
        "1 unchanged",
        "dry run: nothing changed",
    ]
    assert contents(shell) == before
    status, out = roll_back(shell, good, "--yes")
    assert status == 0
    assert out.endswith(b"to undo this, roll back to --revision 9\n")
    old = dict.fromkeys([b"/a/changed", b"/a/deleted", b"/a/same"], b"old")
    assert contents(shell) == old | {b"/b": b"new"}
    assert roll_back(shell, good)[1].endswith(b"nothing to do\n")
    assert roll_back(shell, 9, "--yes")[0] == 0
    assert contents(shell) == before


@pytest.mark.parametrize(
    ("has_terminal", "typed", "status"),
    [(True, b"Y\n", 0), (True, b"\n", 1), (True, b"", 1), (False, b"y\n", 2)],
)
def test_confirmation(shell, monkeypatch, has_terminal, typed, status):
    monkeypatch.setattr(rollback, "_has_terminal", lambda: has_terminal)
    good = make_a_mistake(shell)
    assert roll_back(shell, good, input=typed)[0] == status
    assert (b"/a/deleted" in contents(shell)) is (status == 0)


def test_ctrl_c_just_before_the_question_is_not_lost():
    answer = Input(io.BytesIO(b"y\n"))
    blocked_reactor = SimpleNamespace(callFromThread=lambda function: None)
    Run(blocked_reactor, answer)._signal(signal.SIGINT, None)
    with pytest.raises(CancelledError):
        answer.read(1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_any_earlier_state_comes_back(shell, seed):
    choose = random.Random(seed)
    states = {1: {}}
    for _ in range(400):
        key = bytes(choose.choices(b"\0/a\xff", k=choose.randint(1, 4)))
        put = Put(key, choose.randbytes(choose.choice([0, 3, 3, 9000])))
        revision = apply(shell, put if choose.random() < 0.7 else Delete(key))
        states[revision] = contents(shell)
    for revision in [*choose.sample(sorted(states), 3), 1]:
        shell.json("rollback", "--all", "--revision", str(revision), "--yes")
        assert contents(shell) == states[revision]


@pytest.mark.parametrize("key", [b"/a/changed", b"/a/created", b"/a/deleted"])
def test_a_key_that_changes_after_the_preview_is_kept(shell, monkeypatch, key):
    """
    `kvdbctl rollback` never overwrites a key that changed after its preview.  A
    rollback is not atomic, and an interrupted one can be repeated.
    """
    good = make_a_mistake(shell)
    answer_after(monkeypatch, lambda: apply(shell, Put(key, b"theirs")))
    status, out = roll_back(shell, good)
    assert status == 3
    assert b"(changed after the preview):\n  " + key + b"\n" in out
    assert out.endswith(b"--revision 10\n")
    old = dict.fromkeys([b"/a/changed", b"/a/deleted", b"/a/same"], b"old")
    assert contents(shell) == old | {b"/b": b"new", key: b"theirs"}


def test_compaction_after_the_preview_does_no_harm(shell, monkeypatch):
    good = make_a_mistake(shell)
    answer_after(monkeypatch, lambda: shell.cluster.compact(9))
    shell.cluster.compact(good)
    assert roll_back(shell, good)[0] == 0
    assert "WARNING" in shell.error
    assert contents(shell)[b"/a/deleted"] == b"old"
    assert roll_back(shell, good)[0] == 4
    assert "snapshot restore" in shell.error


def test_an_interrupted_rollback_can_be_repeated(shell, monkeypatch):
    keys = [b"/a/%03d" % number for number in range(150)]
    good = apply(shell, *(Put(key, key) for key in keys))
    bad = apply(shell, *map(Delete, keys))
    attempt = Writer._attempt

    async def fail_after_it(*arguments):
        result = await attempt(*arguments)
        for node in (1, 2):
            shell.cluster.members[node].stop()
        return result

    with monkeypatch.context() as patch:
        patch.setattr(Writer, "_attempt", fail_after_it)
        assert roll_back(shell, good, "--yes")[0] in (6, 7)
    assert f"100 of 150 keys: run it with --revision {good} " in shell.error
    assert f"--revision {bad} to undo" in shell.error
    shell.cluster.members[1].start()
    done = shell.json("rollback", "/a/", "--revision", str(good), "--yes")
    assert (done["create"]["count"], done["unchanged"]) == (50, 100)
    assert contents(shell) == {key: key for key in keys}


def test_the_longest_values(shell):
    # The last one is beyond the limit of the HTTP API, but within that of etcd's.
    values = {b"/a/1": bytes(1 << 20), b"/a/2": b"\xff" * (1 << 20)}
    values[b"/a/3"] = b"x" * (1400 << 10)
    good = apply(shell, *(Put(key, value) for key, value in values.items()))
    apply(shell, Delete(b"/a/1"), Delete(b"/a/2"), Put(b"/a/3", b""))
    assert roll_back(shell, good, "--yes")[0] == 0
    assert contents(shell) == values


def test_a_refused_key_does_not_hold_back_the_others(shell):
    good = apply(shell, Put(b"/a/1", bytes(1700 << 10)), Put(b"/a/2", b"v"))
    apply(shell, Delete(b"/a/1"), Delete(b"/a/2"))
    status, out = roll_back(shell, good, "--yes", "--json")
    assert (status, json.loads(out)["refused"]["keys"]) == (4, [{"key": "/a/1"}])
    assert contents(shell) == {b"/a/2": b"v"}


@pytest.mark.parametrize(
    ("options", "leases", "kept"),
    [
        ([], {b"/a/lock": LEASE}, (1, 2)),
        (["--ended-leases"], {b"/a/lock": LEASE, b"/a/expired": 0}, (0, 2)),
        (["--live-leases"], {b"/a/released": LEASE}, (1, 0)),
    ],
)
def test_keys_with_leases(shell, options, leases, kept):
    apply(shell, GrantLease(7, 600), Put(b"/a/expired", b"", lease=7))
    good = apply(shell, GrantLease(LEASE, 600), Put(b"/a/released", b"", lease=LEASE))
    apply(shell, EndLease(7), Delete(b"/a/released"), Put(b"/a/lock", b"", lease=LEASE))
    done = shell.json("rollback", "/a/", "--revision", str(good), "--yes", *options)
    assert (done["lease_ended"]["count"], done["lease_live"]["count"]) == kept
    found = shell.cluster.store.range(ALL_KEYS, 10)
    assert {key: record.lease for key, record in found} == leases


def test_leases_are_known_at_the_ends_of_pages(shell, monkeypatch):
    monkeypatch.setattr("kvdb.tools.transfer.rollback_plan.MAX_PAGE_KEYS", 2)
    puts = [Put(b"/a/%d" % number, b"", lease=7) for number in range(10)]
    good = apply(shell, GrantLease(7, 600), *puts[:5])
    apply(shell, *(Delete(put.key) for put in puts[:5]), *puts[5:])
    done = shell.json("rollback", "/a/", "--revision", str(good), "--yes")
    assert (done["lease_live"]["count"], done["undo_revision"]) == (10, None)


def test_a_lease_that_ends_after_the_preview(shell, monkeypatch):
    puts = Put(b"/a/1", b"", lease=7), Put(b"/a/2", b"")
    good = apply(shell, GrantLease(7, 600), *puts)
    apply(shell, Delete(b"/a/1"), Delete(b"/a/2"))
    answer_after(monkeypatch, lambda: apply(shell, EndLease(7)))
    status, out = roll_back(shell, good, "--live-leases")
    assert (status, contents(shell)) == (3, {b"/a/2": b""})
    assert b"the lease ended after the preview):\n  /a/1\n" in out


def test_back_to_a_time(shell):
    for value in (b"1", b"2", b"3"):
        shell.cluster.advance(10)
        apply(shell, Put(b"/a/k", value))
    assert shell.json("rollback", "/a/", "--time", "5s", "--yes")["revision"] == 3
    assert contents(shell) == {b"/a/k": b"2"}
    assert shell.run("rollback", "/a/", "--time", "2999-01-01T00:00Z")[0] == 2
    shell.cluster.compact(4)
    assert shell.run("rollback", "/a/", "--time", "5s")[0] == 4
    assert "snapshot restore" in shell.error


@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        (["/a/"], 2),
        (["--revision", "1"], 2),
        (["", "--revision", "1"], 2),
        (["/a/", "--all", "--revision", "1"], 2),
        (["/a/", "--revision", "1", "--time", "1s"], 2),
        (["/a/", "--revision", "99"], 4),
    ],
)
def test_invalid_arguments_change_nothing(shell, arguments, status):
    revision = apply(shell, Put(b"/a/k", b"v"))
    assert shell.run("rollback", *arguments, "--yes") == (status, b"")
    assert shell.cluster.store.revision == revision


@pytest.fixture
def kvdb_options(tmp_path):
    """A member on which the user `writer` may read and write only below /app/."""
    path = tmp_path / "access.toml"
    path.write_text(
        f'{ROLES}[roles.app]\nread = ["/app/"]\nwrite = ["/app/"]\n'
        f'[users.writer]\nsecret = "{cheap(b"secret")}"\nroles = ["app"]\n'
    )
    return {"access_file": str(path)}


@pytest.mark.slow
def test_50_000_deleted_keys_come_back(kvdb_member):
    client = kvdb_member.client(user="writer", password="secret")
    expected = {b"/app/%05d" % n: b"%0100d" % n for n in range(50_000)}
    puts = [txn.Put(key, value) for key, value in expected.items()]
    for start in range(0, len(puts), 125):
        good = client.txn([], puts[start : start + 125]).revision
    assert client.delete_prefix("/app/").deleted == 50_000
    command = [sys.executable, "-m", "kvdb.tools.cli", "--endpoints", kvdb_member.url]
    command += ["--user", "writer", "--timeout", str(PATIENCE)]
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", 0) as typed, open(terminal, "rb") as stdin:
        typed.write(b"y\n")
        done = subprocess.run(
            [*command, "rollback", "/app/", "--revision", str(good)],
            env=os.environ | {"KVDB_PASSWORD": "secret", "KVDB_PROFILE": os.devnull},
            stdin=stdin,
            capture_output=True,
            text=True,
            timeout=10 * PATIENCE,
            check=False,
        )
    assert done.returncode == 0, done.stderr
    assert "50000 written back" in done.stdout
    assert {entry.key: entry.value for entry in client.list("/app/")} == expected
