"""The `member` commands keep the directories from `init` in step with the cluster."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from kvdb.tools.deploy.record import read_record, read_toml
from tests.support.processes import PATIENCE, Process, free_ports

pytestmark = pytest.mark.slow

KVDBCTL = Path(sys.executable).with_name("kvdbctl")
ADMIN = ("--profile", "kvdb-cluster/admin")


@pytest.fixture
def kvdbctl(tmp_path):
    """Run kvdbctl for a cluster of one member that `init` has written."""

    def run(*words, status=0):
        command = [KVDBCTL, *map(str, words)]
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert done.returncode == status, done.stderr
        return done.stderr

    port, peer_port = free_ports(2)
    run("init", "127.0.0.1", "--port", port, "--peer-port", peer_port)
    directory = tmp_path / "kvdb-cluster/kvdb-127.0.0.1"
    member = Process(1, port, "", directory, ["--config", "kvdb.toml"])
    member.start()
    try:
        run(*ADMIN, "health", "--wait", PATIENCE)
        yield lambda *words, **more: run(*ADMIN, *words, **more)
    finally:
        member.process.kill()
        member.process.wait()


def test_a_moved_member_gets_a_directory_and_does_not_stop_a_rotation(
    kvdbctl, tmp_path
):
    [port] = free_ports(1)
    url = f"https://127.0.0.1:{port}"
    assert "TLS" in kvdbctl("member", "update", 1, f"http://127.0.0.1:{port}", status=2)
    assert "apply --no-upgrade --keep-data" in kvdbctl("member", "update", 1, url)
    [machine] = read_record(tmp_path / "kvdb-cluster/admin/cluster.toml").machines
    config = read_toml(tmp_path / "kvdb-cluster/kvdb-127.0.0.1/kvdb.toml")
    assert machine.peer_url == config["peer-url"] == url
    kvdbctl("cert", "rotate-ca")


def test_the_advice_after_a_removal_names_the_profile(kvdbctl):
    [port] = free_ports(1)
    url = f"https://127.0.0.3:{port}"
    rotate = shlex.join([*ADMIN, "cert", "rotate-ca"])
    kvdbctl("member", "add", f"https://127.0.0.2:{port}")
    notes = kvdbctl("member", "replace", 2, url)
    assert shlex.join(["kvdbctl", *ADMIN, "member", "replace", "2", url]) in notes
    assert rotate in notes
    assert shlex.join([*ADMIN, "auth", "rotate-key"]) in notes
    assert rotate in kvdbctl("member", "remove", 3)


def test_a_machine_logs_in_only_while_it_is_a_member(kvdbctl):
    [port] = free_ports(1)
    as_machine = ("--profile", "kvdb-cluster/kvdb-127.0.0.2", "user", "list")
    kvdbctl("member", "add", f"https://127.0.0.2:{port}")
    kvdbctl(*as_machine)
    assert "deleted the removed machine's user" in kvdbctl("member", "remove", 2)
    kvdbctl(*as_machine, status=5)


def test_the_record_remembers_a_replica_whose_replacement_was_interrupted(
    kvdbctl, tmp_path
):
    [port] = free_ports(1)
    url = f"https://127.0.0.2:{port}"
    path = tmp_path / "kvdb-cluster/admin/cluster.toml"
    kvdbctl("member", "add", "--learner", url)
    for member_id, words in ((2, [2, url]), (3, [url])):
        before = path.read_text()
        kvdbctl("member", "remove", member_id)
        path.write_text(before)  # an interrupted replacement leaves the record
        kvdbctl("member", "replace", *words)
        machine = read_record(path).machines[1]
        assert (machine.joined_as, machine.replica) == (member_id + 1, True)


def test_a_successor_that_the_record_does_not_know_gets_a_new_installation(
    kvdbctl, tmp_path
):
    """A leader adds one for `--rejoin`, and the machine may be unable to start it."""
    [port] = free_ports(1)
    url = f"https://127.0.0.2:{port}"
    path = tmp_path / "kvdb-cluster/admin/cluster.toml"
    kvdbctl("member", "add", url)
    before, text = read_record(path).machines[1], path.read_text()
    kvdbctl("member", "remove", url)
    kvdbctl("member", "add", url)
    path.write_text(text)
    kvdbctl("member", "replace", 3)
    after = read_record(path).machines[1]
    assert after.joined_as == 3
    assert after.installation != before.installation
    kvdbctl("member", "replace", 3)
    assert read_record(path).machines[1] == after
