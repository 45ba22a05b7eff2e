"""Turns the rows of `kvdb.former_names.table` into modules and objects."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any

from kvdb.former_names.table import MODULES, NAMES, VALUES


class _FormerModuleLoader(Loader):
    """Loads a module path of an earlier release."""

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        if name in NAMES or name in VALUES or _is_package(name):
            # It has names that its successor lacks, or it is a package.  A package must
            # not get its successor's directory, whose files would be loaded twice.
            vars(module)["__getattr__"] = lambda wanted: _attribute(name, wanted)
        else:
            # `import` returns whatever `sys.modules` holds after this method.
            sys.modules[name] = import_module(MODULES[name])

    def get_code(self, name: str) -> CodeType:
        """The code that `python -m` runs for the former module `name`."""
        spec: Any = find_spec(MODULES[name])
        code: CodeType = spec.loader.get_code(spec.name)
        return code


def _is_package(name: str) -> bool:
    return any(former.startswith(f"{name}.") for former in MODULES)


def _attribute(module: str, name: str) -> object:
    if name == "__all__" and module in MODULES:  # for `from module import *`
        successor = import_module(MODULES[module])
        names = [*dir(successor), *NAMES.get(module, ()), *VALUES.get(module, ())]
        return [one for one in names if not one.startswith("_")]
    if name.startswith("__"):
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    return former_attribute(module, name)


def former_module(name: str) -> ModuleSpec | None:
    """How to import the former module `name`; None if no release had that module."""
    if name not in MODULES:
        return None
    return ModuleSpec(name, _FormerModuleLoader(), is_package=_is_package(name))


def former_attribute(module: str, name: str) -> object:
    """
    The object that `module` offered as `name` in an earlier release.

    @raise AttributeError: it had no such name.
    """
    if name in VALUES.get(module, ()):
        return VALUES[module][name]
    if name in NAMES.get(module, ()):
        place, _, path = NAMES[module][name].partition(":")
        found: object = import_module(place)
        for attribute in path.split("."):
            found = getattr(found, attribute)
        return found
    if f"{module}.{name}" in MODULES:
        return import_module(f"{module}.{name}")
    if module in MODULES:
        successor = import_module(MODULES[module])
        if hasattr(successor, name):
            return getattr(successor, name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")
