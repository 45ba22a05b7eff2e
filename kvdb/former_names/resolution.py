"""Turns the rows of `kvdb.former_names.table` into modules and objects."""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any

from kvdb.former_names.table import MODULES, NAMES, VALUES


class _FormerModuleLoader(Loader):
    """Loads a module path of an earlier release."""

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        # Another thread can get this object as soon as it is in `sys.modules`, even if
        # `exec_module` replaces it there, so it must offer all names from the start.
        import_module(MODULES[spec.name])
        module = ModuleType(spec.name)
        vars(module)["__getattr__"] = partial(former_attribute, spec.name)
        vars(module)["__dir__"] = partial(_public_names, spec.name)
        return module

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        # The stand-in stays if it has names that its successor lacks, or is a package:
        # with its successor's directory, a package would load those files twice.
        if not (name in NAMES or name in VALUES or _is_package(name)):
            # `import` returns whatever `sys.modules` holds after this method.
            sys.modules[name] = import_module(MODULES[name])

    def get_code(self, name: str) -> CodeType:
        """The code that `python -m` runs for the former module `name`."""
        spec: Any = find_spec(MODULES[name])
        code: CodeType = spec.loader.get_code(spec.name)
        return code


def _is_package(name: str) -> bool:
    return any(former.startswith(f"{name}.") for former in MODULES)


def _is_installed(former: str) -> bool:
    """Whether `former` has a successor here.  The client's own wheel lacks most."""
    if former not in MODULES:
        return False
    return find_spec(".".join(MODULES[former].split(".")[:2])) is not None


def _public_names(module: str) -> list[str]:
    """The names that `from module import *` gives, including the former ones."""
    source = import_module(MODULES.get(module, module))
    present = getattr(source, "__all__", None) if module in MODULES else None
    names = {
        *(present or vars(source)),
        *NAMES.get(module, ()),
        *VALUES.get(module, ()),
    }
    return sorted(one for one in names if not one.startswith("_"))


def former_module(name: str) -> ModuleSpec | None:
    """How to import the former module `name`; None if it has no successor here."""
    if not _is_installed(name):
        return None
    return ModuleSpec(name, _FormerModuleLoader(), is_package=_is_package(name))


def former_attribute(module: str, name: str) -> object:
    """
    The object that `module` offered as `name` in an earlier release.

    @raise AttributeError: it had no such name.
    """
    if name == "__all__":
        return _public_names(module)
    if name in VALUES.get(module, ()):
        return VALUES[module][name]
    if name in NAMES.get(module, ()):
        place, _, path = NAMES[module][name].partition(":")
        found: object = import_module(place)
        for attribute in path.split("."):
            found = getattr(found, attribute)
        return found
    if _is_installed(f"{module}.{name}"):
        return import_module(f"{module}.{name}")
    if module in MODULES and not name.startswith("__"):
        successor = import_module(MODULES[module])
        if hasattr(successor, name):
            return getattr(successor, name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")
