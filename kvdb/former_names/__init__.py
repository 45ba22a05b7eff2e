"""
Keeps the module paths and names of earlier releases importable.

`kvdb.former_names.table` says where each of them is now.  That table is loaded only
when an import would otherwise fail, so programs that use today's names pay nothing.

Rules:

* a module that has moved is the same object under both paths, so a program that
  patches it under the former path still affects kvdb;
* a module that has lost a name or a submodule, or has become a package, calls
  `keep_former_names`.  Such a name can be read at its former place, but patching it
  there does not affect kvdb.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder


class _Finder:
    """The last entry of `sys.meta_path`, which finds the former modules of kvdb."""

    def find_spec(
        self, name: str, path: object = None, target: object = None
    ) -> ModuleSpec | None:
        if not name.startswith("kvdb."):
            return None
        from kvdb.former_names.resolution import former_module

        return former_module(name)


def find_former_modules() -> None:
    """Let `import` find the modules of earlier releases that have moved or merged."""
    sys.meta_path.append(_Finder())


def _is_submodule(module: str, name: str) -> bool:
    path = vars(sys.modules[module]).get("__path__", [])
    return PathFinder.find_spec(f"{module}.{name}", path) is not None


def keep_former_names(module: str) -> None:
    """Let the module named `module` still offer the names that have moved out of it."""

    def former_attribute(name: str) -> object:
        # The import system asks for special names, and for a submodule before it loads
        # it.  Only `from module import *` asks for `__all__`.
        is_special = name.startswith("__") and name != "__all__"
        if is_special or _is_submodule(module, name):
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        resolution = import_module("kvdb.former_names.resolution")
        return resolution.former_attribute(module, name)

    vars(sys.modules[module])["__getattr__"] = former_attribute
