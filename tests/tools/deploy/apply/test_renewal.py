"""`apply` with certificates that end with their CA."""

import shutil
from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve

from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import Administrator, create_cluster
from kvdb.tools.deploy.apply.renewal import reminders
from kvdb.tools.deploy.authority import read_certificates
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Action
from kvdb.tools.deploy.record import MAX_VALID_DAYS


def aged(path, record, age):
    """The directory that `init` and `cert issue web` have written `age` days ago."""
    then = datetime.now(UTC) - timedelta(age)
    admin = create_cluster(path, evolve(record, days=MAX_VALID_DAYS), then)
    admin.issue("web", MAX_VALID_DAYS, renew=False)
    return Administrator(admin.path, datetime.now(UTC))


@pytest.mark.parametrize(("age", "count"), [(3500, 0), (3550, 1)])
def test_only_a_rotation_is_advised_and_only_near_the_end(tmp_path, record, age, count):
    admin = aged(tmp_path / "old", record, age)
    assert ["cert rotate-ca" in one for one in reminders(admin)] == [True] * count
    rotation.advance(admin)
    assert reminders(admin) == []


@pytest.mark.slow
def test_what_cannot_be_extended_is_not_renewed(bare, record):
    bare.admin_path = aged(bare.path / "old", record, 3600).path
    bare.apply()
    rollout = bare.rollout()
    assert rollout.plan().steps == []
    assert [one.action for one in rollout.targets] == [Action.NONE] * 3


@pytest.mark.slow
def test_the_advice_about_an_expired_ca_leads_out(site):
    admin = aged(site.path / "old", site.admin().record, 4000)
    site.admin_path = admin.path
    for one in admin.record.machines:
        for pattern in ("*.crt", "*.key"):
            for path in admin.machine_path(one).glob(pattern):
                shutil.copy(path, site.machines[one.host].etc)
    with pytest.raises(DeployError, match="cert rotate-ca"):
        site.apply(overwrite=True)
    rotation.advance(admin)
    assert site.apply(overwrite=True) == ""
    assert site.restarts == []
    for one in site.machines.values():
        assert read_certificates(one.etc / "ca.crt") == [admin.authority().certificate]
