"""`apply` in a cluster whose members replace themselves."""

import shutil
from pathlib import Path

import pytest
from attrs import evolve

from kvdb.deploy.errors import DeployError
from kvdb.deploy.templates import member_options
from tests.deploy.apply.site import Machine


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


@pytest.mark.slow
def test_a_first_release_without_the_option_does_not_get_it(bare, monkeypatch):
    def execute(machine, *words, real=Machine.execute):
        if (
            "--dry-run" in words
            and "rejoin" in Path(words[-1], "kvdb.toml").read_text()
        ):
            raise DeployError("option: rejoin: unknown option; the nearest is join")
        return real(machine, *words)

    monkeypatch.setattr(Machine, "execute", execute)
    bare.apply()
    assert ["rejoin" in options for _, options in bare.running()] == [False] * 3
    admin = bare.admin()
    admin.change(evolve(admin.record, options={"rejoin": True}))
    with pytest.raises(DeployError, match="unknown option"):
        bare.apply()


def test_the_survivor_of_a_recovery_rejoins_through_the_later_members(record):
    first, *others = record.machines
    record = evolve(record, founders=[first.peer_url])
    assert not member_options(record, first)["join"]
    record = evolve(record, machines=[first, *(evolve(m, joined_as=2) for m in others)])
    options = member_options(record, first)
    assert (options["join"], len(options["cluster"])) == (True, 3)
    assert not member_options(evolve(record, options={}), first)["join"]
