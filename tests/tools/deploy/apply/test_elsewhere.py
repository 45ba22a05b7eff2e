"""`apply` from another computer, and to machines at other addresses."""

import pytest
from attrs import evolve

from kvdb.tools.deploy.authority import read_pair
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Action
from kvdb.tools.deploy.record import read_toml
from tests.tools.deploy.clones import clone
from tests.tools.deploy.conftest import HOSTS

pytestmark = pytest.mark.slow


def test_a_clone_replaces_certificates_only_if_it_must(site):
    site.admin_path = clone(site.admin_path)
    versions = (site.admin_path / "versions.txt").read_text()
    rollout = site.rollout()
    assert not rollout.plan().steps
    assert [one.action for one in rollout.targets] == [Action.NONE] * 3
    rollout.execute(False)
    assert (site.admin_path / "versions.txt").read_text() == versions
    admin = site.admin()
    admin.change(evolve(admin.record, certificate_names=["db.example.org"]))
    site.apply()
    for machine in site.machines.values():
        read_pair(machine.etc / "client.crt", machine.etc / "client.key")
        pair = read_pair(machine.etc / "member.crt", machine.etc / "member.key")
        assert "db.example.org" in str(list(pair.certificate.extensions))


@pytest.mark.parametrize(
    ("printed", "advice"),
    [
        ("Host key verification failed.", "host key is not known"),
        ("Host key for a has changed. Host key verification failed.", "ssh-keygen -R"),
        ("ann@a: Permission denied (publickey).", "refuses the login"),
        ("ann is not in the sudoers file.", "any command with sudo"),
        ("Python 3.11 to 3.14 is not installed", "Python"),
        ("ssh: connect to host a port 22: Connection timed out", "member replace"),
    ],
)
def test_the_advice_fits_what_ssh_has_printed(bare, printed, advice):
    (bare.path / "tools/ssh").write_text(f"#!/bin/sh\necho '{printed}'; exit 255\n")
    with pytest.raises(DeployError, match=advice) as caught:
        bare.apply()
    assert ("member replace" in str(caught.value)) == (advice == "member replace")


def test_all_machines_move_to_new_addresses(site):
    path = site.admin_path / "cluster.toml"
    text = path.read_text().replace(f"[{HOSTS[1]}]", HOSTS[1])
    site.disconnect()
    for number, old in enumerate(HOSTS):
        new = f"new{number}.example.org"
        text = text.replace(old, new)
        machine = site.machines[new] = site.machines.pop(old)
        machine.host, machine.running = new, None
        (machine.data / "log/kept").touch()
        (site.path / new).symlink_to(machine.root)
    path.write_text(text)
    site.apply()
    assert len(site.running()) == 3
    for host, machine in site.machines.items():
        config = read_toml(machine.etc / "kvdb.toml")
        assert config["peer-url"] == f"https://{host}:12379"
        assert config["peer-url"] in config["cluster"]
        assert (machine.data / "log/kept").exists()
        pair = read_pair(machine.etc / "member.crt", machine.etc / "member.key")
        assert host in str(list(pair.certificate.extensions))
