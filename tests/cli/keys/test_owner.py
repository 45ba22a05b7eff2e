"""Who holds a lock or a job."""

import json

import pytest
from twisted.internet.defer import Deferred

from kvdb.client import sync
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
    for identity in ("first\x1b[2J", None, "third"):
        locks.append(cluster.client(identity=identity).lock("/l"))
        Deferred.fromCoroutine(locks[-1].acquire())
        cluster.advance(0.1)
    found = owners(shell, "/l")
    assert [one["value"] for one in found] == ["first\x1b[2J", "", "third"]
    assert [(one["revision"], one["lease"]) for one in found] == [
        (lock.revision, lock.lease.id) for lock in locks
    ]
    assert shell.run("owner", "/l")[1].splitlines()[1].endswith(rb"first\x1b[2J")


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
    for endpoints, value in ((None, b"me"), (kvdb_member.url, b"")):
        with sync.Client(endpoints) as client, client.lock("/l"):
            assert client.owner("/l").value == value


def test_a_final_slash_points_to_the_name_without_it(shell):
    shell.cluster.run(shell.cluster.client().lock("/l").acquire())
    assert shell.run("owner", "/l/") == (0, b"")
    assert shell.error.endswith("try /l\n")
