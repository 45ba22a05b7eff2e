"""`apply` founds a cluster once: in a search, and on the stand-ins for machines."""

import shutil
from contextlib import suppress

import pytest

from kvdb.core.wal.aside import NEW_CLUSTER_FILE
from kvdb.tools.deploy.apply import founding
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Action
from tests.tools.deploy.apply import founding_model as model
from tests.tools.deploy.apply.site import PowerCut, set_options

DEPTH = 5
"""The events in a sequence.  The mistake "no token" needs all five."""


def test_no_sequence_breaks_an_invariant():
    assert model.search(DEPTH) > 10_000


@pytest.mark.parametrize("mistake", model.MISTAKES)
def test_the_search_finds_a_mistake(mistake):
    with pytest.raises(model.Violation):
        model.search(DEPTH, mistake)


def swap_volume(machine):
    machine.running = None
    hidden, between = machine.root / "hidden", machine.root / "between"
    for one in (machine.data, hidden):
        one.mkdir(parents=True, exist_ok=True)
    machine.data.rename(between)
    hidden.rename(machine.data)
    between.rename(hidden)


def lose_store(machine):
    machine.running = None
    for part in ("log", "store"):
        shutil.rmtree(machine.data / part)


def start(machine):
    if machine.unit.exists():
        machine.run("systemctl", "restart", "kvdb")


ACCIDENTS = {
    "start": start,
    "lose the log and the store": lose_store,
    "mount or unmount": swap_volume,
    "reinstall": lambda machine: machine.reinstall(),
}

LAST_START_FAILS = "apply up to step 9"


def happen(site, event, monkeypatch):
    """Let an event of the model happen to the stand-ins."""

    def fail(*command):
        raise DeployError("the job has failed")

    machines = list(site.machines.values())
    if not event.startswith("apply"):
        name, _, group = event.rpartition(" ")
        for number in model.GROUPS[group]:
            ACCIDENTS[name](machines[number])
        return
    with monkeypatch.context() as patch, suppress(DeployError):
        if event == LAST_START_FAILS:
            patch.setattr(machines[-1], "run_within", fail)
        site.apply(start_empty="--start-empty" in event)


@pytest.mark.slow
@pytest.mark.parametrize(
    "events",
    [
        ("apply", "mount or unmount ABC", "start ABC", "apply", "apply --start-empty"),
        ("apply", "lose the log and the store ABC", "start ABC", "apply"),
        (LAST_START_FAILS, "start C", "reinstall ABC", "apply", "apply --start-empty"),
        (LAST_START_FAILS, "apply", "reinstall AB", "apply --start-empty"),
        (
            *(LAST_START_FAILS, "mount or unmount ABC", "apply --start-empty"),
            *("mount or unmount ABC", "start ABC"),
        ),
    ],
    ids=", ".join,
)
def test_the_stand_ins_do_what_the_model_does(bare, monkeypatch, events):
    set_options(bare, rejoin=True)
    world = model.World(None)
    for event in events:
        happen(bare, event, monkeypatch)
        # A run that is refused has no successor.
        world = dict(model.successors(world)).get(event, world)
        found = [
            (one.has_store, (one.data / NEW_CLUSTER_FILE).exists())
            for one in bare.machines.values()
        ]
        expected = [(bool(m.disk.store), bool(m.disk.file)) for m in world.machines]
        assert found == expected, event


@pytest.mark.slow
def test_a_first_run_that_fails_before_all_have_their_files_founds_again(
    bare, monkeypatch
):
    def allow_only_one(record, targets, allow=founding.allow):
        allow(record, targets[:1])
        raise PowerCut

    with monkeypatch.context() as patch, pytest.raises(PowerCut):
        patch.setattr(founding, "allow", allow_only_one)
        bare.apply()
    assert not bare.running()
    bare.apply()
    assert bare.count_voting() == 3
    assert not list(bare.admin_path.parent.rglob(NEW_CLUSTER_FILE))


@pytest.mark.slow
def test_missing_volumes_are_named_first_and_beginning_again_takes_one_flag(site):
    for machine in site.machines.values():
        swap_volume(machine)
    for machine in site.machines.values():
        start(machine)
    with pytest.raises(DeployError, match=r"mount it.*--restore.*--start-empty"):
        site.apply()
    rollout = site.rollout(start_empty=True)
    plan = rollout.plan()
    assert "found a new cluster, without any keys" in plan.steps and not plan.outage
    assert {one.action for one in rollout.targets} == {Action.START}
    rollout.execute(allow_outage=False)
    assert site.count_voting() == 3


@pytest.mark.slow
def test_an_earlier_release_founds_no_cluster(bare):
    wheel = bare.path / "kvdb_raft-0.13.0-py3-none-any.whl"
    wheel.touch()
    with pytest.raises(DeployError, match=r"0\.13\.0.*ignores the file.*--source"):
        bare.apply(source=str(wheel))
    assert bare.admin().is_unused()
