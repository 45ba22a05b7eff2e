"""`apply` in a cluster whose members replace themselves."""

import shutil

import pytest
from attrs import evolve

from kvdb.tools.deploy.apply.members import Members
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import read_toml
from kvdb.tools.deploy.templates import member_options
from tests.tools.deploy.conftest import HOSTS


@pytest.fixture
def record(record):
    return evolve(record, options={"rejoin": True})


@pytest.mark.slow
def test_an_emptied_member_is_started_unless_a_majority_is_empty(site):
    machines = list(site.machines.values())

    def empty(machine):
        machine.running = None
        shutil.rmtree(machine.data)

    empty(machines[0])
    site.apply()
    assert len(site.running()) == 3
    empty(machines[0])
    empty(machines[1])
    with pytest.raises(DeployError, match="apply --recover"):
        site.apply()


def replace_member(site, host, member_id):
    """Record a new member on `host`, as `member replace` does; return its machine."""
    admin = site.admin()
    urls = {one.host: one.peer_url for one in admin.record.machines}
    admin.add_machine(member_id, urls.pop(host), list(urls.values()))
    return site.machines[host]


@pytest.mark.slow
def test_a_machine_that_rejoins_between_replace_and_apply_keeps_its_data(site):
    machine = replace_member(site, HOSTS[2], 4)
    (machine.data / "log/of member 4").touch()
    site.apply()
    assert (machine.data / "log/of member 4").exists()
    assert not site.restarts
    recorded = site.admin().record.machines[2]
    installed = read_toml(machine.etc / "machine.toml")
    assert installed["installation"] == recorded.installation
    assert recorded.user in site.users


@pytest.mark.slow
def test_a_replaced_member_is_installed_although_its_id_has_changed_again(
    site, monkeypatch
):
    machine = replace_member(site, HOSTS[2], 4)
    machine.running = None
    (machine.data / "log/corrupt").touch()

    def listed(members, hosts, real=Members.listed):
        waiting = {"id": 5, "role": "learner", "started": False}
        return [
            one | waiting if one["id"] == 4 and not machine.running else one
            for one in real(members, hosts)
        ]

    monkeypatch.setattr(Members, "listed", listed)
    site.apply()
    assert len(site.running()) == 3
    assert not (machine.data / "log/corrupt").exists()


@pytest.mark.slow
def test_a_replaced_member_can_enter_its_emptied_directories(site):
    machine = replace_member(site, HOSTS[2], 4)
    machine.running, machine.has_started = None, False
    (machine.data / "store").chmod(0o500)
    site.apply()
    assert (machine.data / "store").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("options", [{}, {"rejoin": True}, {"join": False}])
def test_every_member_joins_through_the_present_machines(record, options):
    first = record.machines[0]
    record = evolve(record, founders=[first.peer_url], options=options)
    found = member_options(record, first)
    assert (found["join"], len(found["cluster"])) == (True, 3)
