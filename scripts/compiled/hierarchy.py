"""
Finds the classes that cannot become mypyc's native classes, which are C structs.

The answer comes from the imported classes of plain kvdb, whose bases are exact.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Collection
from importlib import import_module


def import_all(package: str) -> None:
    """Import every module of `package`, so that all subclasses are known."""
    for found in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
        if not found.name.endswith(".__main__"):
            import_module(found.name)


def can_be_native(cls: type, compiled: Collection[str]) -> bool:
    """
    Whether `cls` can be native.  Only native classes can inherit from such a class, and
    it can inherit from no compiled class that is not native.

    @param compiled: the names of the compiled modules.
    """
    family = [one for one in cls.__mro__ if one.__module__ in compiled]
    return not issubclass(cls, BaseException) and all(
        _has_only_compiled_heirs(one, compiled)
        for one in family
        if not getattr(one, "_is_protocol", False)
    )


def _has_only_compiled_heirs(cls: type, compiled: Collection[str]) -> bool:
    return all(
        heir.__module__ in compiled and _has_only_compiled_heirs(heir, compiled)
        for heir in type.__subclasses__(cls)
    )
