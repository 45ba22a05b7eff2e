"""What was renamed, typed as before."""

import io
import json
import subprocess
import sys

import kvdb.interfaces
import pytest
from twisted.logger import Logger

import kvdb.client
from kvdb.access.rules import parse_access
from kvdb.client import adapters, arguments, locks, model, tls
from kvdb.client.network import exchange, transport
from kvdb.client.testing import FakeCluster
from kvdb.server.config.options import Options
from kvdb.server.logs.events import observer_to
from tests.node.cluster import Cluster
from tests.support.local_database import Server


def parsed(*words):
    options = Options()
    options.parseOptions(words)
    return options


@pytest.mark.parametrize(
    ("typed", "variables", "file"),
    [
        ("--host right", {}, ""),
        ("", {"KVDB_HOST": "right"}, ""),
        ("", {}, 'host = "right"'),
        ("--host right", {"KVDB_LISTEN_HOST": "wrong"}, ""),
        ("", {"KVDB_HOST": "right"}, 'listen-host = "wrong"'),
        ("--listen-host right", {"KVDB_HOST": "wrong"}, ""),
        ("", {"KVDB_LISTEN_HOST": "right", "KVDB_HOST": "wrong"}, 'host = "wrong"'),
    ],
)
def test_host(typed, variables, file, monkeypatch, tmp_path):
    (tmp_path / "config").write_text(file)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    options = parsed(*typed.split(), f"--config={tmp_path}/config")
    assert options.settings().listen_host == "right"
    [note] = options.notes()
    assert "is now named --listen-host" in note


@pytest.mark.parametrize(("word", "compacted"), [("0", 0), ("none", 3)])
def test_history(word, compacted):
    options = parsed("--history", word)
    assert any("keeps all" in note for note in options.notes()) == (word == "0")
    cluster = Cluster(1, history_revisions=options.settings().node.history_revisions)
    node = cluster.leader()
    for value in (b"1", b"2"):
        cluster.put(node, b"k", value)
    cluster.run(0.3)
    assert node.store.compacted_revision == compacted


def test_names_in_python():
    cluster = FakeCluster()
    client = cluster.client()
    cluster.run(client.put("/k", b"v"))
    assert cluster.run(anext(client.list())) == kvdb.client.Entry(b"/k", b"v", 2, 2, 1)
    for member in cluster.members.values():
        member.failure = kvdb.interfaces.Unavailable("as asked")
    with pytest.raises(kvdb.client.Unavailable, match="as asked"):
        cluster.run(client.get("/k"))


def test_names_in_modules_of_the_client():
    cluster = FakeCluster()
    client = cluster.client()
    cluster.run(client.put("/lock/a", b"v"))
    [first] = cluster.run(adapters.take(client.list(), 1))
    assert cluster.run(locks.owner_of(client, b"/lock")) == first
    assert arguments.MAX_NUMBER == model.MAX_ID == 2**63 - 1
    assert (tls.MAX_SHOWN_NAMES, tls.MAX_SHOWN_BYTES) == (10, 255)
    assert arguments.MAX_TTL == 9_000_000_000
    assert exchange.MAX_ANSWER_BYTES == transport.MAX_ANSWER_BYTES == 64 << 20


def test_answers():
    assert kvdb.client.UnexpectedAnswer is kvdb.client.UnexpectedResponse
    member = FakeCluster().members[1]
    member.answers_to_lose += 2
    assert member.responses_to_lose == 2


def module(*words):
    command = [sys.executable, "-m", *words]
    return subprocess.run(command, input=b"apple\n", capture_output=True, check=False)


@pytest.mark.slow
def test_modules_as_commands():
    entry = module("kvdb.access", "hash", "ann", "--role", "app").stdout
    assert parse_access(b"[roles.app]\n" + entry).users["ann"].hashed.matches(b"apple")
    assert module("kvdb.access", "hash", "not a name").returncode == 1
    assert module("kvdb.access", "hash").returncode == 2
    assert b"fsck" in module("kvdb.offline", "--help").stdout


def test_version():
    assert json.loads(Server().ask("GET", "/version").body)["kvdb"] == kvdb.__version__


@pytest.mark.parametrize("prefix", ["/v3beta", "/v3alpha"])
def test_keys_below_the_prefixes_of_etcd(prefix):
    server = Server()
    for key in (f"{prefix}/", f"{prefix}/app", f"{prefix}/kv/range/x"):
        assert server.ask("PUT", key, b"v").status == 204
        assert (
            server.ask("GET", key).body == server.ask("GET", f"/_/kv{key}").body == b"v"
        )
        assert server.ask("POST", key, b"{}").status == 404
        assert server.ask("DELETE", key).status == 204
    assert server.ask("PUT", f"{prefix}/kv/r%61nge", b"v").status == 409
    assert server.ask("POST", f"{prefix}/kv/range", b'{"key": "aw=="}').status == 200


@pytest.mark.parametrize(
    ("release", "namespace"),
    [
        (None, "kvdb.server"),
        ("0.1.0", "kvdb.server.service"),
        ("f4a6f46", "kvdb.service"),
        ("before-0.1.0", "kvdb.service"),
    ],
)
def test_log_namespaces(release, namespace):
    file, options = io.StringIO(), Options()
    options.parseOptions(["--log-namespaces", release] if release else [])
    observer = observer_to(file, "json", "info", options["log-namespaces"])
    Logger("kvdb.server", observer=observer).info("")
    assert json.loads(file.getvalue())["namespace"] == namespace
