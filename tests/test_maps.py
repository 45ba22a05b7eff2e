"""The packages' docstrings are true: their maps are complete, and their rules hold."""

import ast
import re
import tomllib

import pytest

from tests.support import ROOT


def test_every_package_names_its_modules():
    missing = []
    for init in (
        *ROOT.glob("kvdb/**/__init__.py"),
        *ROOT.glob("simulation/**/__init__.py"),
    ):
        text = ast.get_docstring(ast.parse(init.read_text())) or ""
        modules = [path.stem for path in init.parent.glob("[!_]*.py")]
        packages = [path.parent.name for path in init.parent.glob("*/__init__.py")]
        missing += [
            init.parent / name
            for name in modules + packages
            if not re.search(rf"\b{name}\b", text)
        ]
    assert missing == []


@pytest.mark.parametrize("package", ["kvdb", "kvdb.core", "kvdb.api", "kvdb.tools"])
def test_a_folder_shows_the_layers_that_are_enforced(package):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    contracts = project["tool"]["importlinter"]["contracts"]
    [layers] = [
        one["layers"] for one in contracts if one.get("containers") == [package]
    ]
    rows = re.findall(
        r"(?m)^    (\w.*?)  ",
        (ROOT / package.replace(".", "/") / "__init__.py").read_text(),
    )
    assert [row.replace(",", " |") for row in rows] == layers[-len(rows) :]
    assert len(layers) - len(rows) == (package == "kvdb")  # its modules are in prose


def test_only_the_node_and_its_assembly_know_the_pump():
    knowing = {
        path.relative_to(ROOT / "kvdb").as_posix()
        for path in (ROOT / "kvdb").rglob("*.py")
        if re.search(r"(?<!kvdb\.core\.node)\.pump\b|\.pump import", path.read_text())
    }
    assert knowing == {"core/node/node.py", "core/node/parts.py"}
