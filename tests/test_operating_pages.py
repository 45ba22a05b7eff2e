"""The operating pages agree with the code wherever they repeat a fact from it."""

from __future__ import annotations

import re
from pathlib import Path

from kvdb.server.config.options import GROUPS, Options
from tests.support import ROOT


def page(name: str) -> str:
    return (ROOT / "docs/guides" / name).read_text()


def test_the_reference_generates_a_table_for_each_group_of_options() -> None:
    text = (ROOT / "docs/reference/options.md").read_text()
    assert re.findall(r'options\.table\("(.*)"\)', text) == list(GROUPS)


def test_the_configurations_for_real_machines_are_valid(tmp_path: Path) -> None:
    first, joining = re.findall(r"```toml\n(.*?)```", page("run-by-hand.md"), re.DOTALL)
    for text in (first, joining):
        path = tmp_path / "kvdb.toml"
        path.write_text(text)
        options = Options()
        options.parseOptions(["--config", str(path)])
        assert len(options.settings().cluster) == 3


def test_the_steps_for_systemd_are_those_in_the_unit() -> None:
    unit = (ROOT / "examples/kvdb@.service").read_text()
    section = page("run-by-hand.md").partition("## Run under systemd\n")[2]
    shown = re.findall(r"^    (\S.*)", section.partition("\n## ")[0], re.MULTILINE)
    assert shown
    assert shown == re.findall(r"^#   (\S.*)", unit, re.MULTILINE)
