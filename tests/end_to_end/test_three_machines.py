"""
From the wheel to a secured cluster in eight commands, and its maintenance under writes.
The test types the commands that `kvdbctl` prints for those who do not use `apply`.
"""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.end_to_end.machines import Loopback, Namespaces, has_namespaces
from tests.end_to_end.writer import Writer
from tests.support.installation import SCRIPT, built, environment_in, install
from tests.support.processes import until

ADMIN = "kvdbctl --profile kvdb-cluster/admin"


@pytest.fixture
def machines(tmp_path):
    """Machines with the wheel installed.  Other users cannot enter `tmp_path`."""
    release = built(SCRIPT["build_server"], tmp_path / "dist")
    with TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        programs = environment_in(directory)
        install(programs, *release.glob("kvdb_raft-*.whl"))
        made = (Namespaces if has_namespaces() else Loopback)(directory, programs)
        try:
            made.open()
            yield made
        finally:
            made.close()


def commands_in(output):
    return re.findall(r"^ *((?:scp|ssh|kvdbctl) .*)", output, re.MULTILINE)


def follow(machines, output):
    """Type the commands in `output`, and return what the last one prints."""
    return [machines.type(command) for command in commands_in(output)][-1]


def voters(machines):
    members = json.loads(machines.type(f"{ADMIN} member list --json"))["members"]
    return {one["url"]: one["id"] for one in members if one["role"] != "learner"}


def replace(machines, writer, old, new):
    machines.kill(old)
    writer.goes_on()
    old_url, new_url = (f"https://{one}:{machines.peer_port}" for one in (old, new))
    before = voters(machines)
    urls = old_url if old == new else f"{old_url} {new_url}"
    follow(machines, machines.type(f"{ADMIN} member replace {urls}"))
    after = voters(machines)
    assert set(after) == set(before) - {old_url} | {new_url}
    assert after[new_url] not in before.values()
    writer.goes_on()


def renew(machines):
    def listed():
        found = json.loads(machines.type(f"{ADMIN} cert list --json"))["certificates"]
        return {(c["expires"], c["note"]) for c in found if c["kind"] == "member"}

    output = machines.type(f"{ADMIN} cert renew --days 500")
    [expiry] = re.findall(r"\d{4}-\d\d-\d\d", output)
    assert (expiry, "in use") not in listed()
    follow(machines, output)
    until(lambda: listed() == {(expiry, "in use")}, "the new certificates are in use")


def rotate(machines, writer):
    output = machines.type(f"{ADMIN} cert rotate-ca")
    for step in (1, 2, 3):
        assert f"Step {step} of 3" in output
        *installing, again = commands_in(output)
        for command in installing[:-2]:
            machines.type(command)
        writer.goes_on()
        # One machine is behind.  The rotation waits for it, and repeats its commands.
        output = machines.type(f"{again} --wait 0", status=1)
        assert commands_in(output)[-3:] == [*installing[-2:], again]
        output = follow(machines, output)
        writer.goes_on()
    assert "The CA is replaced" in output
    follow(machines, output)  # after restarts, members connect with the new files
    writer.goes_on()


@pytest.mark.timeout(900)  # it installs the wheel, and runs about a hundred commands
def test_eight_commands_and_maintenance_without_a_lost_write(machines):
    *hosts, spare = machines.hosts
    options = ["--bin-dir", str(machines.programs), *machines.init_options]
    init = shlex.join(["kvdbctl", "init", *hosts, *options])
    output = machines.type(init)
    assert len([init, *commands_in(output)]) <= 8
    follow(machines, output)
    assert machines.type(f"{ADMIN} get /greeting").strip() == "hello"

    port = machines.init_options[1] if machines.init_options else 12380
    curl = (
        f"curl -s -o /dev/null -w '%{{http_code}}' https://{hosts[0]}:{port}/greeting"
    )
    trusting = f"{curl} --cacert kvdb-cluster/admin/ca.crt"
    assert machines.type(trusting) == "401"
    pair = f"kvdb-cluster/kvdb-{hosts[0]}/member"
    assert machines.type(f"{trusting} --cert {pair}.crt --key {pair}.key") == "401"
    for host in hosts:
        assert "leader" in machines.status_on(host)
    assert ".backup" in machines.back_up_on(hosts[1])

    follow(machines, machines.type(f"{ADMIN} cert issue app"))
    machines.type(f"{ADMIN} role add app")
    machines.type(f"{ADMIN} role grant app readwrite /app/")
    machines.type(f"{ADMIN} user grant-role app app")
    machines.type("cp -r kvdb-cluster/client-app before")
    # What could get no directory is refused before the membership changes.
    url = f"http://{spare}:{machines.peer_port}"
    assert "TLS" in machines.type(f"{ADMIN} member add {url}", status=2)
    added = machines.type(f"{ADMIN} member add {url.replace('http', 'https')} --json")
    profile = machines.home() / "kvdb-cluster/admin/profile.toml"
    assert spare in profile.read_text()
    machines.type(f"{ADMIN} member remove {json.loads(added)['id']}")
    assert spare not in profile.read_text()

    writer = Writer(machines)
    try:
        writer.goes_on()
        replace(machines, writer, hosts[0], spare)
        replace(machines, writer, hosts[2], hosts[2])
        renew(machines)
        writer.goes_on()
        rotate(machines, writer)
        writer.stop()
    finally:
        writer.process.kill()
        writer.process.wait()

    stored = machines.type(f"{ADMIN} list /app/").split()
    assert sorted(stored) == sorted(f"/app/{n}" for n in writer.acknowledged())
    status = machines.status_on(spare)
    assert "leader" in status
    assert "warning" not in status.lower()
    assert list(machines.directory.glob("**/data.old-*/log")), "old data is kept"
    # A certificate from the old CA no longer logs in.
    curl = trusting.replace(hosts[0], spare).replace("/greeting", "/app/0")
    for name, code in (("kvdb-cluster/client-app", "200"), ("before", "000")):
        pair = f"--cert {name}/client.crt --key {name}/client.key"
        assert machines.type(f"{curl} {pair} || true") == code
