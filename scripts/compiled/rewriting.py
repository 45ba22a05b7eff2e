"""Applies all rewrites to the modules that are to be compiled."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module

from scripts.compiled import attrs_classes, traps
from scripts.compiled.hierarchy import can_be_native
from scripts.compiled.syntax import PREAMBLE, Refused, add_imports


class CannotCompile(Exception):
    """A module cannot be compiled faithfully; the message has its name and the line."""


def rewrite(sources: Mapping[str, str]) -> dict[str, str]:
    """
    Return the text to compile for each module in `sources`.

    @param sources: the text of importable modules, by their names.
    @raise CannotCompile: a module has code that would behave differently.
    """
    trees = {module: ast.parse(text) for module, text in sources.items()}
    declarations = {}
    for module, tree in trees.items():
        with _naming(module):
            for cls, plain in _classes(module, tree):
                if attrs_classes.decorator_of(cls):
                    declarations[plain] = attrs_classes.declarations_of(cls, module)
    rewritten = {}
    for module, tree in trees.items():
        bases: set[str] = set()
        with _naming(module):
            for cls, plain in _classes(module, tree):
                is_native = can_be_native(plain, sources)
                before = []
                if plain in declarations:
                    expansion = attrs_classes.Expansion(
                        cls, plain, declarations, sources, is_native
                    )
                    before = expansion.write_out()
                    bases |= {x.__module__ for x in plain.__mro__ if x in declarations}
                at = tree.body.index(cls)
                tree.body[at : at + 1] = before + traps.rewrite_class(
                    cls, plain, is_native
                )
            for base in sorted(bases - {module}):
                add_imports(tree, f"import {base} as {attrs_classes.alias_of(base)}")
            add_imports(tree, PREAMBLE)
            traps.Rewriter().visit(tree)
        rewritten[module] = ast.unparse(ast.fix_missing_locations(tree)) + "\n"
    return rewritten


def _classes(module: str, tree: ast.Module) -> list[tuple[ast.ClassDef, type]]:
    """The classes of a module, each with what Python has made of it."""
    found = [one for one in ast.walk(tree) if isinstance(one, ast.ClassDef)]
    for one in found:
        if one not in tree.body:
            raise Refused(one, "a class must be at the top level of its module")
    return [(one, getattr(import_module(module), one.name)) for one in found]


@contextmanager
def _naming(module: str) -> Iterator[None]:
    try:
        yield
    except Refused as error:
        raise CannotCompile(f"{module}, line {error}") from None
