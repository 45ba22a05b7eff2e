"""
Runs mypyc and the C compiler, from the `setup.py` of the rewritten copy.

Two assumptions of the compiler are false for kvdb, and no option turns them off.  So
this module replaces two of its functions, which takes mypy's pure Python build, in
exactly the pinned version.

* mypy narrows `self.x` after `if self.x is None`, and keeps that type although a call
  may have changed the attribute since.  mypyc enforces the narrowed type, and replaces
  code that mypy finds unreachable with an error.  Here mypy narrows only local
  variables, which no call can change.
* mypyc takes the compiled subclasses of a class for all of them, even if the class is
  not native, and refuses instances of any other.  Here it expects any subclass of such
  a class.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from mypy import binder
from mypy.nodes import NameExpr
from mypyc.build import mypycify
from mypyc.irbuild import main
from setuptools.command.build_ext import build_ext

WITHOUT_NARROWING: Final = (
    "arg-type, assignment, attr-defined, call-overload, dict-item, has-type, index,"
    " list-item, misc, operator, override, return, return-value, type-var, union-attr,"
    " var-annotated"
)
"""The errors that mypy finds in correct code once it narrows no attributes.  mypyc then
uses Python's general operations.  `make types` checks the source for all of them."""

C_OPTIONS: Final = ("-fno-semantic-interposition", "-fno-plt")
LINK_OPTIONS: Final = ("-Wl,-Bsymbolic",)
"""With these, calls within the library bypass the dynamic linker's tables."""


def _shared_variables(paths: Sequence[str]) -> set[str]:
    """The names that some function declares as `global` or `nonlocal`."""
    return {
        name
        for path in paths
        for node in ast.walk(ast.parse(Path(path).read_text()))
        if isinstance(node, ast.Global | ast.Nonlocal)
        for name in node.names
    }


def _narrow_only_locals(shared: Collection[str]) -> None:
    assert binder.__file__.endswith(".py"), "a compiled mypy ignores replaced methods"
    put = binder.ConditionalTypeBinder.put

    def put_local(self: Any, expr: Any, *arguments: Any, **options: Any) -> None:
        if isinstance(expr, NameExpr) and expr.name not in shared:
            put(self, expr, *arguments, **options)

    binder.ConditionalTypeBinder.put = put_local


def _expect_any_subclass() -> None:
    build_type_map = main.build_type_map

    def build_and_open(mapper: Any, *arguments: Any) -> None:
        build_type_map(mapper, *arguments)
        for cls in mapper.type_to_ir.values():
            if not (cls.is_ext_class or cls.is_enum):
                cls.children = None  # which means that they are unknown

    main.build_type_map = build_and_open


def extensions(paths: Sequence[str], library: str) -> list[Any]:
    """Generate C for the files `paths`, and return its extensions for setuptools."""
    _narrow_only_locals(_shared_variables(paths))
    _expect_any_subclass()
    config = Path("mypy.ini")
    config.write_text(
        "[mypy]\nplugins = mypy_zope:plugin\nfollow_imports = silent\n"
        "ignore_missing_imports = True\n"
        f"disable_error_code = {WITHOUT_NARROWING}\n"
    )
    found = mypycify(
        [f"--config-file={config}", *paths],
        opt_level=os.environ.get("OPT_LEVEL", "2"),
        debug_level="0",
        multi_file=True,
        group_name=library,
    )
    for one in found:
        one.extra_compile_args = [*one.extra_compile_args, *C_OPTIONS]
        one.extra_link_args = [*one.extra_link_args, *LINK_OPTIONS]
    return found


class ParallelBuild(build_ext):
    """Compiles the C files of an extension on all CPUs; setuptools would use one."""

    def build_extensions(self) -> None:
        compile_files = self.compiler.compile

        def compile_each(sources: Sequence[str], **options: Any) -> list[str]:
            with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
                done = pool.map(lambda one: compile_files([one], **options), sources)
                return [path for paths in done for path in paths]

        self.compiler.compile = compile_each
        super().build_extensions()
