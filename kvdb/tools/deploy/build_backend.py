"""
The build backend of `pyproject.toml`: setuptools, without the leftovers of a build.

setuptools copies the modules to `build/lib` and packs all that it finds there.  After a
change of commit, a wheel would then mix two releases.  The leftovers are removed before
a build, and also after it, because the next build may be that of an earlier release.

This file is in the package because `kvdbctl apply` builds from a copy of only the
package.  It imports nothing of kvdb, which is not installed when it runs.
"""

from __future__ import annotations

import shutil
from importlib import import_module
from pathlib import Path
from typing import Any


def _remove_leftovers() -> None:
    for leftover in (Path("build/lib"), *Path("build").glob("bdist.*")):
        if leftover.exists():
            shutil.rmtree(leftover)


def build_wheel(*args: Any, **keywords: Any) -> Any:
    """Build a wheel of exactly the files in the current directory (PEP 517)."""
    _remove_leftovers()
    try:
        return import_module("setuptools.build_meta").build_wheel(*args, **keywords)
    finally:
        _remove_leftovers()


def __getattr__(name: str) -> Any:
    """Return setuptools' other hooks.  It is installed only during a build."""
    if not name.startswith(("build_", "get_requires_for_", "prepare_metadata_for_")):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("setuptools.build_meta"), name)
