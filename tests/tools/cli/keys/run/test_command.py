"""`kvdbctl run` against members in memory, with a scripted command and check."""

import os
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvdb.client.client import Client
from kvdb.core.database import NoLeader
from kvdb.tools.cli.keys.run import registrar, variables
from tests.support.shell import Shell


@pytest.fixture
def shell():
    return Shell()


def run(shell, options, program=None):
    """Run the coroutine function `program`; return the status and its variables."""
    given = {}

    async def live():
        await sleep(shell, 1)
        if program:
            await program(shell.cluster.client())
        return 42

    def start(command, environment, before_stop):
        given.update(environment)
        return SimpleNamespace(ended=Deferred.fromCoroutine(live()))

    shell.start = start
    status, _ = shell.run("run", "--register", "/s=a=b", *options.split(), "--", "true")
    return status, given


def sleep(shell, seconds):
    return deferLater(shell.cluster.reactor, seconds)


def put(shell, records):
    for key, value in records.items():
        shell.cluster.run(shell.cluster.client().put(key, value))


def script_checks(monkeypatch, results):
    """Let the checks succeed (+) and fail (-) in this order, and then succeed."""
    remaining = iter(results)

    async def check(session, command):
        return None if next(remaining, "+") == "+" else "exit status 1"

    monkeypatch.setattr(registrar, "run_check", check)


def test_names_and_precedence(shell, monkeypatch):
    monkeypatch.setenv("MINE", "secret")
    put(shell, {"/a/db/read-host": "1", "/a/MINE": "secret", "/b/DB_READ_HOST": "2"})
    shell.run("import", "-", "--dest-prefix", "/a", input=b"my_Proxy='$(x) y'\n")
    found = run(shell, "--env /none/ --env /a/ --env /b")
    assert found == (
        42,
        {"DB_READ_HOST": "2", "my_Proxy": "$(x) y", "MY_PROXY": "$(x) y"},
    )
    assert shell.error.splitlines() == [
        "kvdbctl: no key begins with /none/",
        "kvdbctl: already set, so not taken from kvdb: MINE",
    ]
    assert "DB_READ_HOST" not in os.environ


@pytest.mark.parametrize(
    ("prefix", "expected"),
    [("/web", "A"), ("/web/", "A"), ("/web2", "B"), ("/web_", "C")],
)
def test_a_prefix_covers_no_neighbour(shell, prefix, expected):
    put(shell, {"/web": "0", "/web/A": "1", "/web2/B": "1", "/web_C": "1"})
    assert run(shell, f"--env {prefix}") == (42, {expected: "1"})


def test_both_spellings_of_a_name_keep_their_values(shell):
    put(shell, {"/a/my_proxy": "1", "/a/MY_PROXY": "2"})
    assert run(shell, "--env /a/") == (42, {"my_proxy": "1", "MY_PROXY": "2"})


def test_all_prefixes_are_read_at_one_revision(shell, monkeypatch):
    put(shell, {"/a/A": "old", "/b/B": "old"})
    original = Client.list

    async def list_then_write(client, *given, **more):
        async for record in original(client, *given, **more):
            yield record
        await client.put("/b/B", "new")

    monkeypatch.setattr(Client, "list", list_then_write)
    assert run(shell, "--env /a/ --env /b/") == (42, {"A": "old", "B": "old"})


@pytest.mark.parametrize(
    ("records", "status", "text"),
    [
        ({}, 1, "no key begins with /a/"),
        ({"/a/": "secret"}, 2, "no name"),
        ({"/a/x=y": "secret"}, 2, "its name contains"),
        ({"/a/x\0": "secret"}, 2, "its name contains"),
        ({"/a/x": "secret\0"}, 2, "its value contains"),
        ({"/a/x": "secret" * 22_000}, 2, "128 KiB"),
        ({"/a/x": "secret" * 10, "/a/y": "secret" * 10}, 2, "narrower prefix"),
        ({"/a/x-y": "secret", "/a/x/y": "secret"}, 2, "would both set X_Y"),
    ],
)
def test_keys_that_make_no_environment(shell, monkeypatch, records, status, text):
    monkeypatch.setattr(variables, "MAX_ENVIRONMENT_BYTES", 100)
    put(shell, records)
    assert run(shell, "--env /a/") == (status, {})
    assert text in shell.error
    assert "secret" not in shell.error


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("true", "give --env"),
        ("--env= true", "is empty"),
        ("--env /a --check x true", "--check requires --register"),
        ("--env /a --ttl 10 true", "--ttl requires --register"),
        ("--env /a ./missing", "command not found"),
        ("--register /a true", "KEY=VALUE"),
        ("--register =a true", "the key is empty"),
        ("--register /a=1 --check= true", "is empty"),
        ("--register /a=1 --register /b=1 true", "only once"),
        ("--register /a=1 --stale true", "--stale requires --env"),
    ],
)
def test_invalid_options(shell, line, text):
    assert shell.run("run", *line.split())[0] == 2
    assert text in shell.error


def test_the_key_returns_and_ends_with_the_command(shell):
    async def program(client):
        await client.delete("/s")
        await sleep(shell, 2)
        assert (await client.get("/s")).value == b"a=b"

    assert (run(shell, "", program)[0], shell.error) == (42, "")
    assert shell.run("get", "/s")[0] == 1


def test_only_a_change_of_health_writes_or_prints(shell, monkeypatch):
    script_checks(monkeypatch, "-+--+----++")
    revisions = []

    async def program(client):
        for _ in range(11):
            revisions.append([one.revision async for one in client.list("/s")])
            await sleep(shell, registrar.CHECK_PAUSE_SECONDS)

    run(shell, "--check x", program)
    [first] = revisions[1]
    assert revisions == [[]] + [[first]] * 6 + [[]] * 2 + [[first + 2]] * 2
    assert len(shell.error.splitlines()) == 3


def test_only_the_first_write_replaces_the_key_of_another(shell, monkeypatch):
    script_checks(monkeypatch, "+---+")
    put(shell, {"/s": "predecessor"})

    async def program(client):
        assert (await client.get("/s")).value == b"a=b"
        await client.put("/s", "successor")
        await sleep(shell, 30)

    run(shell, "--check x", program)
    notes = shell.error
    assert shell.run("get", "/s")[1].strip() == b"successor"
    assert "is another's" in notes


@pytest.mark.parametrize(
    ("stored", "inherited", "expected"),
    [
        ("/a/db=1", "DB=2", "DB=2 db=2"),
        ("/a/db=1", "db=", "DB= db="),
        ("/a/DB=1", "db=2", "DB=1 db=2"),
        ("/a/db/=", "", ""),
        ("/a/db=1", "DB=2 db=3", "DB=2 db=3"),
        ("/a/d_b=1 /b/d-b=2", "", "D_B=2 d_b=2"),
        ("/a/Db=1 /b/db=2", "", "DB=2 Db=2 db=2"),
        ("/a/db=1 /b/db=2 /b/DB=3", "", "DB=3 db=2"),
        ("/a/db=1 /a/DB=2 /b/DB=3", "", "DB=3 db=3"),
        ("/a/user=1", "USER=2", "USER=2 user=1"),
        ("/a/no_proxy=1", "no_proxy=2", "NO_PROXY=1 no_proxy=2"),
        ("/a/db_port=1", "DB_PORT=tcp://x", "DB_PORT=1 db_port=1"),
        ("/a/db-port=1", "DB_PORT=udp://x B_PORT=tcp://x", "DB_PORT=1 B_PORT=tcp://x"),
        ("/a/db_port=1", "DB_PORT=2", "DB_PORT=2 db_port=2"),
        ("/a/= /a/db/= /a/db/x=1 /a/E=", "", "DB_X=1 E="),
    ],
)
def test_all_spellings_get_the_winning_value(
    shell, monkeypatch, stored, inherited, expected
):
    def pairs(text):
        return dict(word.split("=") for word in text.split())

    monkeypatch.setattr(variables, "inherited_environment", lambda: pairs(inherited))
    put(shell, pairs(stored))
    status, given = run(shell, "--env /a/ --env /b/")
    assert status == 42
    assert ("although db is set" in shell.error) == (expected == "DB=1 db=2")
    assert pairs(inherited) | given == pairs(expected)
    for name, value in given.items():
        if value in pairs(inherited).values():
            assert f"{name} (as " in shell.error


@pytest.mark.parametrize("inherited", ["UTC", "CET"])
@pytest.mark.parametrize("name", ["username", "tz", "editor"])
def test_a_variable_of_the_login_overrides_only_itself(
    shell, monkeypatch, name, inherited
):
    environment = {name.upper(): inherited}
    monkeypatch.setattr(variables, "inherited_environment", lambda: environment)
    put(shell, {f"/a/{name}": "CET"})
    assert run(shell, "--env /a/") == (42, {name: "CET"})
    assert (f"set {name} to override it" in shell.error) == (inherited != "CET")


@pytest.mark.parametrize("cut_off", [1, 2, 3])
def test_stale_settings_are_the_last_resort(shell, cut_off):
    put(shell, {"/a/A": "1"})
    for number in range(1, cut_off + 1):
        shell.cluster.members[number].failure = NoLeader("cut off")
    shell.cluster.members[1].freeze()
    assert run(shell, "--env /a/ --stale") == (42, {"A": "1"})
    assert ("possibly stale" in shell.error) == (cut_off == 3)


def test_a_check_that_has_never_succeeded_is_reported_once(shell, monkeypatch):
    script_checks(monkeypatch, "-" * 100)
    run(shell, "--check x", lambda _: sleep(shell, 30))
    [line] = shell.error.splitlines()
    assert "has not succeeded yet (exit status 1)" in line


@pytest.mark.parametrize(
    ("actions", "cause"), [(("freeze", "thaw"), "no "), (("stop", "start"), "refused")]
)
def test_a_key_that_may_have_expired_is_reported_and_so_is_its_return(
    shell, actions, cause
):
    async def program(_):
        for action in actions:
            for member in shell.cluster.members.values():
                getattr(member, action)()
            await sleep(shell, 25)

    run(shell, "", program)
    lost, back = shell.error.splitlines()
    assert cause in lost.partition("/s may have expired, still trying: ")[2]
    assert back == "kvdbctl: /s is registered"
