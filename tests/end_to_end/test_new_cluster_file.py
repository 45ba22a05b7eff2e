"""Real members from `kvdbctl init` found their cluster once, and then wait for it."""

import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvdb.client.sync import Client
from kvdb.core.wal.aside import NEW_CLUSTER_FILE
from tests.support.processes import PATIENCE, free_ports, until

HOSTS = ("127.0.0.1", "127.0.0.2")


class Members:
    """The members of a directory from `init`, each of which runs in its own."""

    def __init__(self, path, stack):
        self.path, self._stack, self._processes = path, stack, {}
        port, peer_port = free_ports(2)
        ports = (f"--port={port}", f"--peer-port={peer_port}")
        self.kvdbctl("init", *HOSTS, *ports)

    def kvdbctl(self, *words):
        command = [sys.executable, "-m", "kvdb.tools.cli", *words]
        subprocess.run(command, cwd=self.path, check=True, capture_output=True)

    def data(self, host):
        return self.path / f"kvdb-cluster/kvdb-{host}/data"

    def drop_rejoin(self):
        record = self.path / "kvdb-cluster/admin/cluster.toml"
        record.write_text(record.read_text().replace("rejoin = true\n", ""))
        self.kvdbctl("apply", "--write-only")

    def start(self, *hosts):
        for host in hosts:
            command = [sys.executable, "-m", "kvdb", "--config=kvdb.toml"]
            with (self.path / f"{host}.log").open("w") as log:
                process = subprocess.Popen(
                    command, cwd=self.data(host).parent, stdout=log, stderr=log
                )
            self._processes[host] = self._stack.enter_context(process)
            self._stack.callback(process.kill)

    def stop(self):
        for process in self._processes.values():
            process.kill()
            process.wait()

    def await_log(self, host, text):
        path = self.path / f"{host}.log"
        until(lambda: text in path.read_text(), f"{host} logs {text}")
        return path.read_text()

    def client(self):
        self.kvdbctl("--profile=kvdb-cluster/admin", "health", f"--wait={PATIENCE}")
        return Client(profile=str(self.path / "kvdb-cluster/admin"), timeout=PATIENCE)


@pytest.fixture
def members(tmp_path):
    with ExitStack() as stack:
        yield Members(tmp_path, stack)


def test_members_without_their_volumes_wait_for_them(members):
    members.start(*HOSTS)
    with members.client() as client:
        client.put("/k", "v")
    members.stop()
    for host in HOSTS:
        assert not (members.data(host) / NEW_CLUSTER_FILE).exists()
        members.data(host).rename(members.path / host)
    members.kvdbctl("apply", "--write-only")  # which must not write the files again
    members.start(*HOSTS)
    for host in HOSTS:
        log = members.await_log(host, "it has no data either")
        advice = f"{NEW_CLUSTER_FILE} of this machine's directory from kvdbctl init"
        assert log.index("volume is mounted") < log.index(advice)
        assert not (members.data(host) / "store").exists()
    members.stop()
    for host in HOSTS:
        shutil.rmtree(members.data(host))
        (members.path / host).rename(members.data(host))
    members.start(*HOSTS)
    with members.client() as client:
        assert client.get("/k").value == b"v"


@pytest.mark.parametrize("rejoins", [True, False])
def test_one_machines_file_founds_nothing(members, rejoins):
    if not rejoins:
        members.drop_rejoin()
    (members.data(HOSTS[1]) / NEW_CLUSTER_FILE).unlink()
    members.start(*HOSTS)
    members.await_log(HOSTS[1], "waiting for an id from a member with data")
    assert not (members.data(HOSTS[1]) / "store").exists()


def test_a_file_that_a_mount_has_hidden_since_the_start_founds_nothing(members):
    members.start(HOSTS[0])
    members.await_log(HOSTS[0], "waits for all others")
    for host in HOSTS:
        (members.data(host) / NEW_CLUSTER_FILE).unlink()
    members.start(HOSTS[1])
    log = members.await_log(HOSTS[0], "it has no data either")
    assert "waits for its cluster" in log
    assert not (members.data(HOSTS[0]) / "store").exists()
