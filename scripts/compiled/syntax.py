"""Helpers for the steps that rewrite a module's syntax tree."""

from __future__ import annotations

import ast

SUPPORT = "kvdb.common.compiled_support"
"""The name under which `support.py` goes into the wheel."""

PREAMBLE = f"""
from operator import getitem as _getitem
from typing import Any as _Any, ClassVar as _ClassVar, Final as _Final, cast as _cast
from {SUPPORT} import (
    NOTHING as _NOTHING, attributes as _attributes, mypyc_attr as _mypyc_attr,
    cache as _cache, closed_if_dropped as _closed_if_dropped, repr_of as _repr_of,
)
"""
"""The imports of the names that rewritten code uses."""


class Refused(Exception):
    """The compiled build would differ from the source at `node`."""

    def __init__(self, node: ast.stmt | ast.expr, what: str) -> None:
        super().__init__(f"{node.lineno}: {what}")


def statements(text: str) -> list[ast.stmt]:
    """Parse `text` as statements."""
    return ast.parse(text).body


def expression(text: str) -> ast.expr:
    """Parse `text` as an expression."""
    return ast.parse(text, mode="eval").body


def name_of(node: ast.AST) -> str:
    """The last name in a call, subscript or dotted name, such as `b` for `a.b[c]()`."""
    if isinstance(node, ast.Call):
        return name_of(node.func)
    if isinstance(node, ast.Subscript):
        return name_of(node.value)
    return str(getattr(node, "id", getattr(node, "attr", "")))


def methods_of(cls: ast.ClassDef) -> dict[str, ast.FunctionDef]:
    """The methods that the body of `cls` defines, by name."""
    return {one.name: one for one in cls.body if isinstance(one, ast.FunctionDef)}


def add_imports(tree: ast.Module, text: str) -> None:
    """Insert the imports `text` after the docstring and imports from `__future__`."""
    is_first = [
        isinstance(one, ast.Expr) or getattr(one, "module", "") == "__future__"
        for one in tree.body
    ]
    at = is_first.index(False)
    tree.body[at:at] = statements(text)
