"""The operating pages agree with the code wherever they repeat a fact from it."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

import pytest

from kvdb.server.config.options import Options
from tests.support import ROOT


def page(name: str) -> str:
    return (ROOT / "docs/guides" / name).read_text()


def rows_under(name: str, heading: str, columns: int) -> list[list[str]]:
    """The cells of the table rows with this many columns under a level-2 heading."""
    section = page(name).partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    bodies = re.findall(r"^\| ---.*\n((?:\|.*\n)+)", section, re.MULTILINE)
    lines = "".join(bodies).splitlines()
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]
    return [row for row in rows if len(row) == columns]


def quoted(cell: str) -> list[str]:
    return re.findall(r"`([^`]+)`", cell)


def test_each_option_is_listed_once_with_its_default() -> None:
    """A default in backticks is literal; any other text describes a computed one."""
    shown = [
        (name, default if default == "off" else re.sub(r"^[^`].*|`", "", default))
        for names, default, _ in rows_under("../reference/options.md", "Options", 3)
        for name in quoted(names)
    ]
    expected = [(f"--{row[0]}", row[2] or "") for row in Options.optParameters]
    expected += [(f"--{row[0]}", "off") for row in Options.optFlags]
    assert sorted(shown) == sorted(expected)


@pytest.mark.parametrize("name", ["install.md", "cluster.md"])
def test_the_configuration_for_real_machines_is_valid(
    name: str, tmp_path: Path
) -> None:
    [text] = re.findall(r"```toml\n(.*?)```", page(name), re.DOTALL)
    path = tmp_path / "kvdb.toml"
    path.write_text(textwrap.dedent(text))
    options = Options()
    options.parseOptions(["--config", str(path)])
    assert len(options.settings().cluster) == 3


def test_the_steps_for_systemd_are_those_in_the_unit() -> None:
    unit = (ROOT / "examples/kvdb@.service").read_text()
    section = page("install.md").partition("## Run under systemd\n")[2]
    shown = re.findall(r"^    (\S.*)", section.partition("\n## ")[0], re.MULTILINE)
    assert shown
    assert shown == re.findall(r"^#   (\S.*)", unit, re.MULTILINE)
