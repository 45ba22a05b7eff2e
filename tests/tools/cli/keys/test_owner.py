"""Who holds a lock or a job."""

import json
import os

import pytest
from twisted.internet.defer import Deferred

from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.client import ClientError, sync
from kvdb.client.testing import FakeCluster
from tests.support.shell import Shell


@pytest.fixture
def shell():
    return Shell()


def owners(shell, name):
    status, output = shell.run("--json", "owner", name)
    assert status == 0
    return [json.loads(line) for line in output.splitlines()]


def test_contenders_are_shown_in_their_order(shell):
    cluster, locks = shell.cluster, []
    assert owners(shell, "/l") == []
    shell.run("put", "/l/longer/name", "")
    for identity in ("first\x1b[2J", "", "third"):
        locks.append(cluster.client(identity=identity).lock("/l"))
        Deferred.fromCoroutine(locks[-1].acquire())
        cluster.advance(0.1)
    found = owners(shell, "/l")
    assert [one["value"] for one in found] == ["first\x1b[2J", "", "third"]
    assert [(one["revision"], one["lease"]) for one in found] == [
        (lock.revision, lock.lease.id) for lock in locks
    ]
    assert [one["state"] for one in found] == ["holds", "waits", "waits"]
    assert shell.run("owner", "/l")[1].splitlines()[1].endswith(rb"first\x1b[2J")


def own_name():
    return f"{os.uname().nodename}, pid {os.getpid()}".encode()


@pytest.mark.parametrize(
    ("line", "states"),
    [
        ("reader reader writer reader", "holds holds waits waits"),
        ("writer reader", "holds waits"),
        ("nameless nameless", "holds -"),
        ("nameless writer nameless", "holds waits waits"),
        ("place place place", "holds - -"),
    ],
)
def test_the_state_is_shown_where_the_keys_show_it(shell, line, states):
    client, nameless = shell.cluster.client(), shell.cluster.client(identity="")
    kinds = {
        "reader": lambda: client.lock("/l", shared=True),
        "writer": lambda: client.lock("/l"),
        "nameless": lambda: nameless.lock("/l"),
        "place": lambda: client.semaphore("/l", 2),
    }
    for kind in line.split():
        Deferred.fromCoroutine(kinds[kind]().acquire())
        shell.cluster.advance(0.1)
    assert [one.get("state", "-") for one in owners(shell, "/l")] == states.split()
    head, *rows = shell.run("owner", "/l")[1].decode().splitlines()
    assert [row[head.index("STATE") :].split()[0] for row in rows] == states.split()


def test_the_default_identity_is_that_of_the_process_which_acquires(shell, monkeypatch):
    cluster = shell.cluster
    client = cluster.client()
    lock, queue = client.lock("/l"), client.queue("/q")
    cluster.run(queue.put("job"))
    monkeypatch.setattr(os, "getpid", lambda: 7)  # as after a fork
    cluster.run(lock.acquire())
    cluster.run(queue.claim())
    for name in ("/l", "/q"):
        assert owners(shell, name)[-1]["value"] == own_name().decode()


@pytest.mark.parametrize("recipe", ["lock", "queue"])
def test_the_default_identity_gives_way_to_a_small_limit(recipe):
    cluster = FakeCluster(1)
    member, small = cluster.members[1], RestSettings(max_value_bytes=4)
    member.site = make_site(member._database, cluster.reactor, small)
    client = cluster.client()
    if recipe == "lock":
        assert cluster.run(client.lock("/l").acquire())
    else:
        cluster.run(client.queue("/q").put("job"))
        assert cluster.run(client.queue("/q").claim()).value == b"job"
    with pytest.raises(ClientError):
        cluster.run(cluster.client(identity="too long").lock("/m").acquire())


def test_a_claim_names_its_worker_until_it_ends(shell):
    cluster = shell.cluster
    client = cluster.client(identity="worker 7")
    queue = client.queue("/q")
    for _ in range(3):
        cluster.run(queue.put("job"))
    cluster.run(cluster.run(queue.claim()).release(delay=100))
    job = cluster.run(queue.claim())
    counts, delayed, claimed = owners(shell, "/q")
    assert counts == {"jobs": 3, "waiting": 1, "claimed": 2, "idle_workers": 0}
    assert delayed["value"] == ""
    assert (claimed["value"], claimed["lease"]) == ("worker 7", job.lease.id)
    assert cluster.run(job.ack())
    assert cluster.run(client.count("/q/_queue/workers/")) == 0


@pytest.mark.parametrize(("wait", "times"), [("0", 1), ("3", 2)])
def test_a_lock_that_was_taken_with_curl_is_named_as_a_holder(shell, wait, times):
    put = {"put": "/l/0A41", "value": "cron on db1", "lease": "0A41"}
    take = {"create_lease": {"id": "0A41", "ttl": 60}, "then": [put]}
    shell.cluster.run(shell.cluster.client().txn_json(take))
    assert shell.run("lock", "--wait", wait, "/l", "--", "true")[0] == 75
    assert shell.error.count("held by cron on db1") == times
    assert "ordinary" not in shell.error


def test_the_value_of_an_ordinary_key_is_in_no_message(shell):
    shell.run("put", "/l/password", "secret")
    assert shell.run("lock", "--wait", "3", "/l", "--", "true")[0] == 75
    assert "secret" not in shell.error


@pytest.mark.slow
def test_only_a_client_without_endpoints_reads_the_variable(kvdb_member, monkeypatch):
    monkeypatch.setenv("KVDB_ENDPOINTS", kvdb_member.url)
    monkeypatch.setenv("KVDB_IDENTITY", "me")
    for endpoints, value in ((None, b"me"), (kvdb_member.url, own_name())):
        with sync.Client(endpoints) as client, client.lock("/l"):
            assert client.owner("/l").value == value
    monkeypatch.setenv("KVDB_IDENTITY", "")
    with sync.Client() as client, client.lock("/l"):
        assert client.owner("/l").value == b""


def test_a_final_slash_points_to_the_name_without_it(shell):
    shell.cluster.run(shell.cluster.client().lock("/l").acquire())
    assert shell.run("owner", "/l/") == (0, b"")
    assert shell.error.endswith("try /l\n")
