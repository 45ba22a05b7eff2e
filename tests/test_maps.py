"""The packages' docstrings are true: their maps are complete, and their rules hold."""

import ast
import re

from tests.support import ROOT


def test_no_map_omits_a_module():
    missing = []
    for init in (*ROOT.glob("kvdb/**/__init__.py"), ROOT / "simulation/__init__.py"):
        text = ast.get_docstring(ast.parse(init.read_text())) or ""
        if "::" in text:
            modules = [path.stem for path in init.parent.glob("[!_]*.py")]
            packages = [path.parent.name for path in init.parent.glob("*/__init__.py")]
            missing += [
                init.parent / name
                for name in modules + packages
                if not re.search(rf"\b{name}\b", text)
            ]
    assert missing == []


def test_only_the_node_and_its_assembly_know_the_pump():
    knowing = {
        path.relative_to(ROOT / "kvdb").as_posix()
        for path in (ROOT / "kvdb").rglob("*.py")
        if re.search(r"(?<!kvdb\.core\.node)\.pump\b|\.pump import", path.read_text())
    }
    assert knowing == {"core/node/node.py", "core/node/parts.py"}
