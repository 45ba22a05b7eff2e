"""How the agent exchanges a member's data, on volumes and after interruptions."""

import itertools
import os
from pathlib import Path

import pytest

from kvdb.core.wal import aside
from kvdb.tools.deploy.apply.agent import Agent
from tests.core.wal.volumes import NAMES, data, fill, texts
from tests.tools.deploy.apply.site import PowerCut

__all__ = ["data"]  # a fixture


@pytest.mark.slow
def test_a_switch_goes_on_from_any_step(data, monkeypatch):
    rename = os.rename

    def step(*_):
        if next(steps) == cut:
            raise PowerCut

    monkeypatch.setattr(Agent, "_run", step)
    monkeypatch.setattr(os, "rename", lambda *paths: step() or rename(*paths))
    fill(data, "first")
    generations = ["first"]
    for cut in range(32):
        steps, agent = itertools.count(), Agent(data.parent)
        workspace = Path(agent.new_workspace("/data"))
        fill(workspace / "data", str(cut))
        try:
            agent.stage()
            agent.switch("/data", uninstall=False)
            generations.append(str(cut))
        except PowerCut:
            agent.discard()
            if workspace.exists():
                agent = Agent(data.parent)
                agent.open_workspace("/data")
                agent.switch("/data", uninstall=False)
            if str(cut) in texts(data):
                generations.append(str(cut))
        assert {(data / name).read_text() for name in NAMES} == {generations[-1]}
        assert sorted(texts(data.parent)) == sorted(generations * len(NAMES))
        assert not list(data.parent.rglob(aside.WORKSPACE_NAME))
    assert next(steps) < cut, "every step was interrupted once"
