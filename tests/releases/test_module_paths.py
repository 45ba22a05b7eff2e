"""Every module of the last release still imports, and still has its names."""

import ast
import io
import os
import pickle
import subprocess
import sys
import sysconfig
import tarfile
from importlib import import_module
from importlib.util import module_from_spec
from types import ModuleType

import pytest

from kvdb.former_names.resolution import former_module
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


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("kvdb.key_range", "KeyRange"),  # has moved
        ("kvdb.server.logs", "json_line"),  # has become a package
        ("kvdb.interfaces", "Audience"),  # was merged
        ("kvdb.client.transport", "MAX_ANSWER_BYTES"),  # has moved, and lost the name
        ("kvdb.client.transport", "HTTPTransport"),
    ],
)
def test_importing_all_names_gives_the_former_ones(module, name):
    names = {}
    exec(f"from {module} import *", names)
    assert names[name] is getattr(import_module(module), name)


def test_a_pickle_finds_its_class_at_the_former_path():
    from kvdb.common.key_range import KeyRange

    assert pickle.loads(b"ckvdb.key_range\nKeyRange\n.") is KeyRange


def test_a_former_submodule_is_an_attribute_of_its_package():
    script = "import kvdb.store; print(kvdb.store.members.__name__)"
    assert run(script).strip() == "kvdb.store.membership.members"


def test_importing_a_submodule_from_its_package_does_not_load_the_table():
    script = "import sys; from kvdb.server.logs import queue; print(*sys.modules)"
    assert "kvdb.former_names.table" not in run(script).split()


def test_a_thread_that_meets_a_half_imported_former_module_finds_its_names():
    unfinished = module_from_spec(former_module("kvdb.key_range"))
    assert unfinished.KeyRange is import_module("kvdb.common.key_range").KeyRange


def test_the_client_alone_lacks_the_former_modules_of_the_server(tmp_path):
    for name in ("__init__.py", "client", "common", "former_names"):
        (tmp_path / "kvdb").mkdir(exist_ok=True)
        (tmp_path / "kvdb" / name).symlink_to(ROOT / "kvdb" / name)
    script = """
import kvdb.key_range, kvdb.client.addresses
for name in ("kvdb.interfaces", "kvdb.continuous"):
    try:
        __import__(name)
    except ModuleNotFoundError as error:
        print(error.name)
"""
    # Without `site`, an editable installation cannot supply the server.
    packages = [str(tmp_path), sysconfig.get_path("purelib")]
    command = [sys.executable, "-S", "-c", script]
    environment = {"PYTHONPATH": os.pathsep.join(packages)}
    found = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert found.split() == ["kvdb.interfaces", "kvdb.continuous"]
