"""The commands that `member add` and `member replace` print are run as they are."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.end_to_end.joiners import prepare
from tests.support.access_files import cheap
from tests.support.certificates import Authority
from tests.support.processes import PATIENCE, LocalCluster, free_ports, until

pytestmark = pytest.mark.slow


class Operator:
    """Runs `kvdbctl`, and the commands that it prints, in a directory."""

    def __init__(self, directory, stack):
        self.directory, self.stack = directory, stack
        self.environment = {
            **{k: v for k, v in os.environ.items() if not k.startswith("KVDB_")},
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }
        self.options = ["--profile", os.devnull, f"--timeout={PATIENCE}"]

    def attempt(self, *words):
        return subprocess.run(
            ["kvdbctl", *self.options, *words],
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )

    def ask(self, *words):
        done = self.attempt(*words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self, command):
        process = subprocess.Popen(
            ["sh", "-c", f"exec {command}"], cwd=self.directory, env=self.environment
        )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def wait_until_lost(self, node):
        def is_lost():
            members = json.loads(self.ask("member", "list", "--json"))["members"]
            return any(m["id"] == node and m["connected"] is False for m in members)

        until(is_lost, f"member {node} is lost")


@pytest.fixture
def operator(tmp_path):
    with ExitStack() as stack:
        yield Operator(tmp_path, stack)


def test_a_dead_member_is_replaced_twice(tmp_path, operator):
    cluster = LocalCluster(tmp_path)
    cluster.prepare(3)
    operator.stack.callback(cluster.end)
    cluster.start()
    endpoints = ",".join(node.url for node in cluster.nodes.values())
    operator.options += ["--endpoints", endpoints]
    operator.ask("put", "/k", "v")
    dead = cluster.nodes[3]
    dead.kill()
    operator.wait_until_lost(3)

    # At the same address, with the same port for clients; again changes nothing.
    printed = operator.ask("member", "replace", "3")
    for again in (["3"], ["3", dead.peer_url], [dead.peer_url]):
        assert printed.endswith(operator.ask("member", "replace", *again))
    process = operator.start(printed.splitlines()[-1])
    assert operator.ask("member", "promote", "4") == "member 4 is a voter\n"
    assert (dead.get("k"), dead.status()["id"]) == (b"v", 4)

    process.kill()
    operator.wait_until_lost(4)
    peer_port, port = free_ports(2)
    words = [dead.peer_url, f"http://127.0.0.1:{peer_port}", f"--port={port}", "--json"]
    result = json.loads(operator.ask("member", "replace", *words))
    assert (result["id"], result["removed"]) == (5, 4)
    operator.start(*result["commands"])
    operator.ask("member", "promote", "5")
    assert operator.ask("get", "/k", f"--endpoints=127.0.0.1:{port}").strip() == "v"


def test_a_member_is_added_to_a_secured_cluster(tmp_path, operator):
    authority = Authority(tmp_path / "ca")
    pair = authority.issue("127.0.0.1")
    access = tmp_path / "original.toml"
    access.write_text(
        '[roles.all]\nadmin = true\nread = [""]\nwrite = [""]\n'
        f'[users.ann]\nsecret = "{cheap(b"word")}"\nroles = ["all"]\n'
    )
    options = ["--peer-cert-file", pair.cert, "--peer-key-file", pair.key]
    options += ["--peer-trusted-ca-file", authority.path, "--peer-client-cert-auth"]
    options += ["--cert-file", pair.cert, "--key-file", pair.key]
    cluster = LocalCluster(tmp_path)
    operator.stack.callback(cluster.end)
    first = prepare(cluster, 1, [], *options, f"--access-file={access}", scheme="https")
    first.start()
    operator.environment["KVDB_PASSWORD"] = "word"
    operator.options += ["--cacert", authority.path, "--user", "ann"]
    operator.options += ["--endpoints", f"https://127.0.0.1:{first.port}"]
    operator.ask("put", "/k", "v")

    peer_port, port = free_ports(2)
    words = [f"https://127.0.0.1:{peer_port}", f"--port={port}", "--json"]
    result = json.loads(operator.ask("member", "add", *words))
    for name, source in {
        "127.0.0.1.crt": pair.cert,
        "127.0.0.1.key": pair.key,
        "ca.crt": authority.path,
        "access.toml": access,
    }.items():
        assert name in " ".join(result["notes"])
        shutil.copy(source, tmp_path / name)
    operator.start(*result["commands"])
    operator.ask("member", "promote", "2")
    read = ["get", "/k", f"--endpoints=https://127.0.0.1:{port}"]
    assert operator.ask(*read).strip() == "v"
    operator.environment["KVDB_PASSWORD"] = "wrong"
    assert "wrong" in operator.attempt(*read).stderr
