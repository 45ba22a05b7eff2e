"""Every module of the last release still imports, and still has its names."""

import ast
import io
import subprocess
import sys
import tarfile
from importlib import import_module
from types import ModuleType

import pytest

from kvdb.former_names.table import MODULES, NAMES, VALUES
from tests.support import ROOT

RELEASE = "7054c41"


def released_modules():
    """The syntax tree of each module of the release, by its path for `import`."""
    archive = subprocess.run(
        ["git", "archive", RELEASE, "kvdb"], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {RELEASE}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        for file in files:
            if file.name.endswith(".py"):
                path = file.name.removesuffix(".py").removesuffix("/__init__")
                yield path.replace("/", "."), ast.parse(files.extractfile(file).read())


def offered_names(tree):
    """The public names that a module defines, lists in `__all__`, or re-exports."""
    for node in tree.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.AnnAssign) and node.value is not None:
            yield node.target.id
        elif isinstance(node, ast.ImportFrom):
            yield from (one.name for one in node.names if one.asname == one.name)
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            if node.targets[0].id == "__all__":
                yield from ast.literal_eval(node.value)
            else:
                yield node.targets[0].id


@pytest.mark.slow
def test_every_module_of_the_release_imports_with_its_names():
    modules, missing = dict(released_modules()), []
    assert len(modules) > 500
    for path, tree in modules.items():
        if path == "kvdb.__main__":
            continue  # importing it starts a member
        module = import_module(path)
        for name in offered_names(tree):
            # A new submodule of the same name would hide it.
            found = getattr(module, name, module)
            if isinstance(found, ModuleType) and not name.startswith("_"):
                missing.append(f"{path}:{name}")
    assert missing == []


@pytest.mark.slow
def test_every_row_of_the_table_leads_somewhere():
    for former in MODULES:
        import_module(former)
    for module, names in (*NAMES.items(), *VALUES.items()):
        for name in names:
            getattr(import_module(module), name)


def run(script):
    command = [sys.executable, "-c", script]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_the_table_is_loaded_only_for_a_former_name():
    loaded = "print('kvdb.former_names.table' in sys.modules)\n"
    today = "import sys, kvdb.cli.keys.basic, kvdb.server.logs.queue\n"
    former = "from kvdb.cli.keys import get\n"
    assert run(today + loaded + former + loaded).split() == ["False", "True"]


def test_a_module_that_has_moved_is_loaded_once():
    import kvdb.continuous.catalog

    import kvdb.backup.catalog
    from kvdb import key_range

    assert kvdb.continuous.catalog is kvdb.backup.catalog
    assert key_range is import_module("kvdb.common.key_range")
    assert key_range.__spec__.name == "kvdb.common.key_range"


def test_what_never_existed_is_still_an_error():
    with pytest.raises(ModuleNotFoundError):
        import_module("kvdb.continuous.file_format")
    with pytest.raises(ImportError):
        from kvdb.server.logs import nothing  # noqa: F401
