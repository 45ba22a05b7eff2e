"""The examples in docs/guides/recipes.md, as shown there."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvdb.client import LeaseLost
from kvdb.client.aio.testing import FakeCluster as AsyncCluster
from kvdb.client.sync.testing import FakeCluster
from tests.support import ROOT
from tests.support.pages import IN_MEMORY, PROGRAMS, python_blocks, section

*BLOCKING, ASYNCIO = python_blocks("recipes.md")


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


def test_the_blocking_examples(cluster, capsys, monkeypatch):
    monkeypatch.setattr("time.time", lambda: 6000.0)
    names = run(BLOCKING)
    client = names["client"]
    assert names["address"] == "db1:5432"
    printed = capsys.readouterr().out
    assert "['host', 'port'] changed" in printed
    assert "sending to ada@example.com" in printed
    assert "/services/web/2 has crashed" in printed
    assert [names["is_allowed"]("ann") for _ in range(100)][-2:] == [True, False]
    client.counter("/rate/100/bob").add(99)  # as other processes would
    assert [names["is_allowed"]("bob") for _ in range(2)] == [True, False]
    client.put("/rate/100/ann", "500")  # which never expires
    monkeypatch.setattr("time.time", lambda: 6060.0)
    assert names["is_allowed"]("ann")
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


@pytest.mark.parametrize("fault", ["stop", "freeze"])
def test_the_rate_limiter_lets_requests_pass_in_an_outage(
    cluster, fault, monkeypatch, caplog
):
    monkeypatch.setattr("time.monotonic", cluster.reactor.seconds)
    names = run(python_blocks("recipes.md", "Leader election", "A rate limiter"))
    for member in cluster.members.values():
        getattr(member, fault)()
    for _ in range(30):
        begun = cluster.reactor.seconds()
        assert names["is_allowed"]("bob")
        assert cluster.reactor.seconds() - begun < 0.5
        cluster.advance(1)
    assert caplog.text.count("without a shared rate limit") == 1


def test_a_timeout_does_not_lift_the_rate_limit(cluster, monkeypatch):
    monkeypatch.setattr("time.monotonic", cluster.reactor.seconds)
    monkeypatch.setattr("time.time", lambda: 6000.0)
    names = run(python_blocks("recipes.md", "Leader election", "A rate limiter"))
    for member in cluster.members.values():
        member.freeze()
    assert sum(names["is_allowed"]("bob") for _ in range(300)) == 100
    assert names["is_allowed"]("eve")


def test_fencing_stops_the_write_of_a_former_holder(cluster, monkeypatch):
    names = run(python_blocks("recipes.md", "Leader election", "A lock with fencing"))
    client = names["client"]
    send = client.txn

    def suspended(*arguments):
        client.delete_prefix("/locks/report/")
        return send(*arguments)

    monkeypatch.setattr(client, "txn", suspended)
    with pytest.raises(LeaseLost):
        names["write_alone"]("/report", b"too late")
    assert client.get("/report").value == b"done"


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
    names = run(python_blocks("recipes.md", "Leader election"))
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
def test_the_examples_that_begin_in_a_shell(kvdb_member, tmp_path, monkeypatch):
    for name in ("KV", "KVDB_ENDPOINTS"):
        monkeypatch.setenv(name, kvdb_member.url)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)

    def sh(script):
        return subprocess.check_output(["sh", "-c", script], cwd=tmp_path, text=True)

    place = "export-and-import.md", "Keep configuration in git"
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
