"""`init --from-machines`, and the `apply` that follows it."""

import shutil
from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve

from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import Administrator, create_cluster
from kvdb.tools.deploy.apply.adoption import Adoption
from kvdb.tools.deploy.apply.connection import Connection
from kvdb.tools.deploy.authority import read_certificates
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import MAX_VALID_DAYS
from tests.tools.deploy.conftest import HOSTS

pytestmark = pytest.mark.slow


def adopt(site, hosts=HOSTS[1:2]):
    adoption = Adoption(site.path / "new", site.connect, datetime.now(UTC))
    admin = adoption.execute(adoption.plan(hosts, site.admin().record.source))
    site.admin_path = admin.path
    return admin


def trusted(site):
    return [read_certificates(one.etc / "ca.crt") for one in site.machines.values()]


def assert_moves_to_new_ca(site):
    assert site.apply(None, clients_updated=True, no_upgrade=True) == ""
    assert trusted(site) == [[site.admin().authority().certificate]] * 3
    assert rotation.current_step(site.admin()) is rotation.Step.NONE
    assert (site.restarts, site.fewest) == ([], 3)


def test_one_machine_leads_to_the_same_record_and_a_new_ca(bare):
    site, old = bare, bare.admin()
    first, second, third = old.record.machines
    old.change(
        evolve(
            old.record,
            days=90,
            listen_host="0.0.0.0",
            backup_url="/mnt/backup",
            nightly_backup=True,
            certificate_names=["db.example.org", "10.0.0.9"],
            options={"history": 7},
            founders=[first.peer_url, second.peer_url],
            machines=[first, evolve(second, options={"name": "b"}), third],
        )
    )
    old.renew(90)
    unit = old.machine_path(first) / "kvdb.service"
    unit.write_text(unit.read_text().replace("[Service]\n", "[Service]\nNice=-5\n"))
    site.apply()
    old = site.admin()
    machines = [*old.record.machines[:2], evolve(old.record.machines[2], joined_as=7)]
    old.change(evolve(old.record, machines=machines))
    site.apply()
    site.fewest, users = 3, set(site.users)

    new = adopt(site)
    assert new.record == evolve(old.record, release="")
    assert site.password == new.password() != old.password()
    assert trusted(site) == [[*old.trusted(), new.authority().certificate]] * 3
    with pytest.raises(DeployError, match="add --clients-updated"):
        site.apply()
    assert_moves_to_new_ca(site)
    assert site.users == users
    assert "Nice=-5" in site.machines[first.host].unit.read_text()
    site.admin_path = old.path
    with pytest.raises(DeployError, match="older than the machines"):
        site.apply()


def test_certificates_that_ended_with_the_old_ca_end_with_the_new_one(bare):
    bare.admin().renew(MAX_VALID_DAYS)
    bare.apply()
    assert adopt(bare).record.days == MAX_VALID_DAYS


def test_an_interrupted_run_is_repeated_before_apply(site, monkeypatch):
    call = Connection.call

    def interrupted(self, name, **arguments):
        if name == "trust" and self is site.connect(HOSTS[1]):
            raise KeyboardInterrupt
        return call(self, name, **arguments)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Connection, "call", interrupted)
        adopt(site)
    site.admin_path = site.path / "new/admin"
    with pytest.raises(DeployError, match='"init --from-machines" again'):
        site.apply(clients_updated=True)
    authority = site.admin().authority().certificate
    assert adopt(site).authority().certificate == authority
    assert_moves_to_new_ca(site)


def test_doubts_are_refused_before_anything_changes(site, record):
    before, last = trusted(site), site.machines[HOSTS[2]]

    def assert_refused(hosts, reason):
        site.disconnect()
        with pytest.raises(DeployError, match=reason):
            adopt(site, hosts)
        assert not (site.path / "new").exists()
        assert (trusted(site)[:2], site.password) == (before[:2], None)

    (last.root / "down").touch()
    assert_refused(HOSTS[:1], f"{HOSTS[2]} cannot be reached.*member remove 3")
    (last.root / "down").unlink()
    other = create_cluster(site.path / "other", record, datetime.now(UTC))
    for name in ("ca.crt", "member.crt"):
        shutil.copy(other.machine_path(record.machines[2]) / name, last.etc)
    assert_refused(HOSTS, "only the machines of one cluster")
    site.machines[HOSTS[0]].running = None
    assert_refused(HOSTS[:1], "no member can be asked")


def test_expired_certificates_of_0_3_0_are_replaced(site):
    admin = Administrator(site.admin_path, datetime.now(UTC) - timedelta(400))
    machines = [evolve(one, user="") for one in admin.record.machines]
    admin.change(evolve(admin.record, machines=machines))
    admin.renew(365)
    for one in machines:
        etc = site.machines[one.host].etc
        (etc / "directory-version.txt").unlink()
        for name in ("member.crt", "member.key", "client.crt", "client.key"):
            shutil.copy(admin.machine_path(one) / name, etc)
    site.users = {"root", "kvdb-machine"}
    assert adopt(site, HOSTS).record == evolve(admin.record, release="")
    assert_moves_to_new_ca(site)
    assert site.users == {"root", *(m.user for m in site.admin().record.machines)}
