"""The timers of the nightly backup on simulated machines."""

import re
import time

import pytest
from attrs import evolve

from kvdb.server.nightly_backup import find_problem
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.templates import unit_text
from kvdb.tools.deploy.unit_edits import with_edits, with_stamp
from tests.tools.deploy.conftest import HOSTS


def change(site, **values):
    admin = site.admin()
    admin.change(evolve(admin.record, **values))


def timers(site):
    return [one.timer == {"enabled", "active"} for one in site.machines.values()]


def overdue(site, hours):
    then = time.time() + 3600 * hours
    return [
        "has no nightly backup" in str(find_problem(one.root / "etc/kvdb", then))
        for one in site.machines.values()
    ]


def warns(site):
    return any("neither a nightly" in one for one in site.rollout().plan().notes)


@pytest.mark.slow
def test_the_timers_follow_the_setting_except_those_enabled_by_hand(site):
    by_hand, stopped, reinstalled = site.machines.values()
    assert timers(site) == [False] * 3
    by_hand.run("systemctl", "enable", "--now", "kvdb-backup.timer")
    change(site, nightly_backup=True)
    rollout = site.rollout()
    rollout.plan()
    assert ["turn on" in one.details[0] for one in rollout.targets] == [
        False,
        True,
        True,
    ]
    assert timers(site) == [True, False, False]
    site.apply()
    assert (timers(site), site.restarts) == ([True] * 3, [])
    assert overdue(site, hours=26) == [False] * 3
    assert overdue(site, hours=28) == [True] * 3

    stopped.timer.remove("active")
    reinstalled.reinstall()
    reinstalled.has_started = False
    admin = site.admin()
    admin.add_machine(4, admin.record.founders[2], admin.record.founders[:2])
    site.apply()
    assert timers(site) == [True] * 3

    change(site, nightly_backup=False)
    site.apply()
    assert [one.timer for one in site.machines.values()][1:] == [set(), set()]
    stopped.run("systemctl", "enable", "--now", "kvdb-backup.timer")
    site.apply()
    assert timers(site) == [True, True, False]
    assert overdue(site, hours=28) == [False] * 3


@pytest.mark.slow
def test_a_cluster_that_will_have_no_backup_gets_a_warning(bare):
    site, machine = bare, bare.machines[HOSTS[0]]
    assert warns(site)
    change(site, options={"backup-url": "/mnt/backups"})
    assert not warns(site)
    change(site, options={}, nightly_backup=True)
    assert not warns(site)
    site.apply()
    change(site, nightly_backup=False)
    assert warns(site)  # although the timers still run
    site.apply()
    machine.run("systemctl", "enable", "--now", "kvdb-backup.timer")
    assert not warns(site)
    # The machine with the only timer cannot be asked.
    site.disconnect()
    (machine.root / "down").touch()
    site.machines[HOSTS[1]].running = None
    assert not warns(site)
    change(site, nightly_backup=True)
    with pytest.raises(DeployError, match="cannot be reached"):
        site.apply()
    assert timers(site) == [True, False, False]


def test_a_time_that_was_set_by_hand_stays_the_only_one():
    name = "kvdb-backup.timer"
    text = unit_text(name, "/opt/kvdb/bin")
    earlier = with_stamp(re.sub(r"\d\d:\d\d:00", "02:00:00", text))
    assert with_edits(text, name, earlier) == text
    edited = with_edits(text, name, earlier.replace("02:00:00", "22:00:00"))
    assert re.findall("OnCalendar=.*", edited) == ["OnCalendar=*-*-* 22:00:00"]
