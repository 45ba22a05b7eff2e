"""The examples in docs/guides/recipes.md, as shown there."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from kvdb.client import Forbidden, LeaseLost
from kvdb.client.aio.testing import FakeCluster as AsyncCluster
from kvdb.client.sync.testing import FakeCluster
from tests.support import ROOT
from tests.support.pages import IN_MEMORY, PROGRAMS, python_blocks, section
from tests.support.processes import PATIENCE

*BLOCKING, ASYNCIO = python_blocks("recipes.md")
CONNECT = BLOCKING[0]


def run(blocks):
    names = {}
    for block in blocks:
        exec(compile(block, "recipes.md", "exec", dont_inherit=True), names)
    return names


@pytest.fixture
def cluster(monkeypatch):
    cluster = FakeCluster()
    monkeypatch.setattr("kvdb.client.sync.Client", cluster.client)
    return cluster


@pytest.mark.slow
def test_the_types_are_correct(tmp_path: Path) -> None:
    programs = [
        "\n".join(BLOCKING),
        ASYNCIO,
        *python_blocks("python-client.md", *PROGRAMS),
        *(block for place in IN_MEMORY for block in python_blocks(*place)),
    ]
    paths = [tmp_path / f"program_{number}.py" for number in range(len(programs))]
    for path, program in zip(paths, programs, strict=True):
        path.write_text(program)
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", *paths],
        cwd=ROOT,
        env={**os.environ, "MYPYPATH": str(ROOT)},
        capture_output=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout.decode()


def test_the_blocking_examples(cluster, capsys):
    names = run(BLOCKING)
    client = names["client"]
    assert names["address"] == "db1:5432"
    printed = capsys.readouterr().out
    assert "['host', 'port'] changed" in printed
    assert "sending to ada@example.com" in printed
    assert "/services/web/2 has crashed" in printed
    assert names["invoices"].count() == 0
    assert names["dead_letters"].claim(timeout=0).value == b"not a number"
    assert "gave up on not a number" in printed
    assert client.get("/reports").value == b"3"
    assert client.get("/report").value == b"done"
    assert client.count("/services/") == client.count("/scheduler/") == 0


def test_the_asyncio_example(monkeypatch, capsys):
    with AsyncCluster() as cluster:
        monkeypatch.setattr("kvdb.client.aio.Client", cluster.client)
        run([ASYNCIO])
    assert capsys.readouterr().out == "writing a report as pdf\n"


def test_fencing_stops_the_write_of_a_former_holder(cluster, monkeypatch):
    names = run([CONNECT, *python_blocks("recipes.md", "A lock with fencing")])
    client = names["client"]
    send = client.txn

    def suspended(*arguments):
        client.delete_prefix("/locks/report/")
        return send(*arguments)

    monkeypatch.setattr(client, "txn", suspended)
    with pytest.raises(LeaseLost):
        names["write_alone"]("/report", b"too late")
    assert client.get("/report").value == b"done"


def test_a_worker_gives_shards_to_a_newcomer_and_takes_them_back(cluster):
    names = run([CONNECT, *python_blocks("recipes.md", "Divide shards among workers")])
    client, shards, owned = names["client"], [str(n) for n in range(20)], []

    def work(mine):
        cluster.advance(1)
        owned.append(dict(mine))
        if len(owned) == 2:
            client.put("/ingest/workers/b", "")
        elif len(owned) == 5:
            lost = owned[1].keys() - mine.keys()
            assert not any(client.txn([owned[1][one]]).succeeded for one in lost)
            assert client.txn(mine.values()).succeeded
            client.delete("/ingest/workers/b")
            client.delete(f"/ingest/owners/{min(mine)}")
        elif len(owned) == 8:
            assert client.txn(mine.values()).succeeded
        return len(owned) < 8

    names["own_shards"]("a", shards, work)
    assert 0 < len(owned[4]) < len(owned[1]) == len(owned[-1]) == 20
    assert client.count("/ingest/") == 0


def test_a_blocking_leader_outlasts_an_outage_and_its_own_failure(cluster):
    tokens = []

    def work(leadership):
        tokens.append(leadership.revision)
        if len(tokens) == 1:
            for member in cluster.members.values():
                member.stop()
                cluster.reactor.callLater(26, member.start)
            assert leadership.wait()
        elif len(tokens) == 2:
            raise KeyError("a bug")

    cluster.client().lead("/leader", work)
    assert tokens[0] < tokens[1] < tokens[2]


def test_the_worker_outlasts_outages_and_stops_cleanly(cluster, monkeypatch, caplog):
    handlers = {}
    monkeypatch.setattr("signal.signal", handlers.__setitem__)
    names = run([CONNECT])
    client, later = names["client"], cluster.reactor.callLater
    [worker] = [block for block in BLOCKING if "def run_worker" in block]
    exec(worker, names)
    orders = client.queue("/shop/orders")
    for order in "abc":
        orders.put(order)
    # A migration holds the lock for longer than the first outage.
    lease = client.create_lease(100)
    client.put("/shop/schema/1", "", lease=lease)
    put = client.put

    def begin_outage():
        for member in cluster.members.values():
            member.stop()
            later(35, member.start)

    def put_before_an_outage(*arguments):
        client.put = put
        put(*arguments)
        begin_outage()
        cluster.advance(20)

    def stop():
        handlers[signal.SIGTERM]()

    client.put = put_before_an_outage
    later(5, begin_outage)
    later(400, stop)
    begun = cluster.reactor.seconds()
    names["run_worker"]()
    assert 400 <= cluster.reactor.seconds() - begun < 402
    assert (client.count("/shop/shipped/"), orders.count()) == (3, 0)
    assert "queues again" in caplog.text and "the lock was lost" in caplog.text


@pytest.mark.slow
def test_each_recipe_needs_the_permission_that_the_page_names(kvdb_member):
    def ctl(*words):
        command = [Path(sys.executable).with_name("kvdbctl"), *words]
        command += ["--endpoints", kvdb_member.url]
        return subprocess.check_output(command, text=True).strip()

    passwords = {}
    for name in ("read", "write", "readwrite"):
        ctl("role", "add", name)
        ctl("role", "grant", name, name, "/app/")
        passwords[name] = ctl("user", "add", name, "--role", name, "--generate")
    ctl("user", "add", "root", "--role", "root", "--generate")
    ctl("auth", "enable")

    def enter(recipe):
        with recipe:
            pass

    reading = [
        lambda client: enter(client.watched_mapping("/app/")),
        lambda client: client.owner("/app"),
    ]
    writing = [
        lambda client: enter(client.lock("/app")),
        lambda client: enter(client.semaphore("/app", 2)),
        lambda client: client.lead("/app", lambda _: None),
        lambda client: client.queue("/app").put("job"),
        lambda client: enter(client.queue("/app").claim(timeout=0)),
        lambda client: enter(client.registration("/app/web/1", "")),
        lambda client: client.counter("/app/counters/1").add(),
    ]
    allowed = {"read": reading, "write": [], "readwrite": reading + writing}
    for name, password in passwords.items():
        client = kvdb_member.client(user=name, password=password, timeout=PATIENCE)
        for use in reading + writing:
            with nullcontext() if use in allowed[name] else pytest.raises(Forbidden):
                use(client)


@pytest.mark.slow
def test_the_examples_that_begin_in_a_shell(kvdb_member, tmp_path, monkeypatch):
    for name in ("KV", "KVDB_ENDPOINTS"):
        monkeypatch.setenv(name, kvdb_member.url)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)

    def sh(script):
        return subprocess.check_output(["sh", "-c", script], cwd=tmp_path, text=True)

    place = "kvdbctl.md", "Keep configuration in git"
    write, _, load = re.findall(r"^\$ (.*)", section(*place), re.MULTILINE)
    sh(f"{write} && {load}")
    names = run(python_blocks(*place))
    assert (names["name"], names["port"]) == ("store", 5432)

    [limiter] = re.findall(r"```sh\n(.*)", section("recipes.md", "A rate limiter"))
    sh('curl -fsS -XPOST "$KV/_/add?key=/rate/100/ann%2Bshop&amount=98&ttl=600"')
    limiter = "date() { echo 6000; }; user=ann+shop; " + limiter
    assert sh(f"for _ in 1 2 3; do {limiter} || echo refused; done").split() == [
        "allowed",
        "allowed",
        "refused",
    ]
    # A caller must not lift the limit by making curl fail.
    limiter += " || echo refused"
    assert sh(limiter.replace("ann+shop", "a" * 5000)) == "refused\n"
    kvdb_member.pause()
    assert sh(limiter.replace("ann+shop", "bob")) == "refused\n"
