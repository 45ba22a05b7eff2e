"""An upgrade that `keep-release` pauses, and that is then finished or taken back."""

import re
import shlex
import shutil

import pytest

from kvdb.tools.deploy.apply import rollout
from kvdb.tools.deploy.errors import DeployError
from tests.tools.deploy.apply.site import Machine, hold, releases, set_options
from tests.tools.deploy.conftest import HOSTS

pytestmark = pytest.mark.slow


def is_final(plan):
    return any("may be final" in note for note in plan.notes)


@pytest.fixture
def paused(site):
    hold(site, HOSTS[2])
    site.apply("second")
    return site


def test_the_pause_lasts_until_the_line_is_deleted(site):
    assert is_final(site.rollout("second").plan())
    hold(site, HOSTS[2])
    assert not is_final(site.rollout("second").plan())
    site.apply("second")
    set_options(site, history=7)
    plan = site.rollout("second").plan()
    assert "delete keep-release" in plan.pause
    assert not any("upgrade" in note for note in plan.notes)
    site.apply("second")
    assert releases(site) == ["second", "second", "first"]
    assert [options["history"] for _, options in site.running()] == [7] * 3
    hold(site)
    plan = site.rollout("second").plan()
    assert (is_final(plan), plan.pause) == (True, "")
    site.apply("second")
    assert (site.restarts, releases(site)) == ([HOSTS[2]], ["second"] * 3)
    assert "keep-release" not in (site.admin_path / "cluster.toml").read_text()


def test_the_command_in_the_note_goes_back(paused):
    command = re.search('"(apply --source .*)"', paused.rollout("second").plan().pause)
    source = shlex.split(command[1])[-1]
    paused.apply(source=source, is_source_named=True)
    assert (releases(paused), sorted(paused.restarts)) == (["first"] * 3, [*HOSTS[:2]])
    assert paused.rollout(source=source).plan().pause == ""


def test_an_option_that_the_held_release_lacks_changes_nobody(paused, monkeypatch):
    execute = Machine.execute

    def refuse(self, program, *words):
        if self.host == HOSTS[2] and words[:1] == ("install",):
            raise DeployError("option history is unknown")
        return execute(self, program, *words)

    monkeypatch.setattr(Machine, "execute", refuse)
    set_options(paused, history=7)
    with pytest.raises(DeployError, match=r"history is unknown.*keep-release"):
        paused.apply("second")
    assert paused.restarts == []


@pytest.mark.parametrize(
    ("held", "release"), [(HOSTS[2:], "second"), (HOSTS[1:], "first")]
)
def test_a_replacement_gets_a_release_that_still_runs(site, held, release):
    hold(site, *held)
    site.apply("second")
    admin, machine = site.admin(), site.machines[HOSTS[2]]
    machine.reinstall()
    machine.has_started = False
    shutil.rmtree(machine.root / "opt")
    for unit in machine.unit.parent.iterdir():
        unit.unlink()
    admin.add_machine(4, admin.record.founders[2], admin.record.founders[:2])
    site.apply(None, no_upgrade=True)
    assert releases(site)[2] == release
    assert site.admin().record.machines[2].keep_release


def test_the_advice_to_replace_the_held_machine_names_its_price(paused):
    paused.disconnect()
    (paused.path / HOSTS[2] / "down").touch()
    with pytest.raises(DeployError, match="may make an upgrade final"):
        paused.apply("first")


def test_a_new_cluster_needs_one_release(paused):
    def plan(release, **choices):
        run = paused.rollout(release, is_refounding=True, **choices)
        run.survey()
        run.plan_releases()

    for choices in ({"no_upgrade": True}, {"is_source_named": True}):
        with pytest.raises(DeployError, match=f"keep-release .* keeps {HOSTS[2]}"):
            plan("second", **choices)
    plan("first", is_source_named=True)
    hold(paused)
    plan("second", is_source_named=True)


def test_a_refused_downgrade_is_reverted_and_names_the_restore(site, monkeypatch):
    monkeypatch.setattr(rollout, "is_lower", lambda *_: True)
    with pytest.raises(DeployError, match=r"runs again.*--restore BACKUP"):
        site.apply("cannot start")
    assert releases(site) == ["first"] * 3
