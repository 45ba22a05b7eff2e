"""
Keeps the module paths and names of earlier releases importable.

`kvdb.former_names.table` says where each of them is now.  That table is loaded only
when an import would otherwise fail, so programs that use today's names pay nothing.

Rules:

* a module that has moved is the same object under both paths, so a program that
  patches it under the former path still affects kvdb;
* a module that has lost a name, or has become a package, calls `keep_former_names`.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec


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


def keep_former_names(module: str) -> None:
    """Let the module named `module` still offer the names that have moved out of it."""

    def former_attribute(name: str) -> object:
        if name.startswith("__"):  # the import system asks for these
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        resolution = import_module("kvdb.former_names.resolution")
        return resolution.former_attribute(module, name)

    vars(sys.modules[module])["__getattr__"] = former_attribute
