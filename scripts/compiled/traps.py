"""
Rewrites the code that mypyc would run differently from Python, or cannot compile.

Each rewrite covers a whole kind of code, and not only the places known to fail.
`compiler.py` handles the kinds that no rewrite can.
"""

from __future__ import annotations

import ast
import enum
from typing import Any, Final

from scripts.compiled.syntax import (
    Refused,
    expression,
    methods_of,
    name_of,
    statements,
)

CONSUMERS: Final = (
    *("all", "any", "dict", "frozenset", "list", "max", "min", "set", "sorted"),
    *("sum", "tuple"),
)
"""The builtins that use up a generator expression at once.  mypyc stops early for `all`
and `any`, as Python does."""

_PLAIN_BOUNDS: Final = (
    *(ast.Name, ast.Attribute, ast.Constant, ast.BinOp, ast.UnaryOp, ast.Slice),
    *(ast.expr_context, ast.operator, ast.unaryop),
)


class Rewriter(ast.NodeTransformer):
    """Rewrites the expressions and annotations of a module."""

    def visit_Call(self, node: ast.Call) -> ast.AST:
        is_builtin = isinstance(node.func, ast.Name) and node.func.id in CONSUMERS
        first = node.args[0] if node.args else None
        is_consumed = is_builtin or name_of(node) in ("join", "fromkeys")
        if is_consumed and isinstance(first, ast.GeneratorExp):
            self.generic_visit(first)
            node.args = node.args[1:]
            self.generic_visit(node)
            node.args.insert(0, first)
            return node
        return self.generic_visit(node)

    def visit_GeneratorExp(self, node: ast.GeneratorExp) -> ast.AST:
        """Mypyc would compute all items at once, and so remove a bound on memory."""
        loop, *more = node.generators
        if more or loop.is_async or not isinstance(loop.target, ast.Name):
            raise Refused(node, "a lazy generator expression must have one variable")
        items, variable = ast.unparse(loop.iter), loop.target.id
        for condition in loop.ifs:
            items = f"filter(lambda {variable}: {ast.unparse(condition)}, {items})"
        lazy = expression(f"map(lambda {variable}: {ast.unparse(node.elt)}, {items})")
        return self.generic_visit(lazy)

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> Any:
        """Mypyc runs no `finally` of a generator or coroutine that is dropped."""
        cleanups = [one for one in ast.walk(node) if _is_cleanup(one)]
        pauses = ast.Yield | ast.YieldFrom | ast.Await
        can_pause = any(
            isinstance(x, pauses) for one in cleanups for x in ast.walk(one)
        )
        if can_pause and "contextmanager" not in map(name_of, node.decorator_list):
            if any(
                isinstance(x, ast.FunctionDef | ast.AsyncFunctionDef)
                for x in _inside(node)
            ):
                raise Refused(node, "a function with a cleanup cannot have inner ones")
            is_coroutine = isinstance(node, ast.AsyncFunctionDef)
            node.decorator_list += [expression(f"_closed_if_dropped({is_coroutine})")]
        return self.generic_visit(node)

    visit_AsyncFunctionDef = visit_FunctionDef

    def visit_ImportFrom(self, node: ast.ImportFrom | ast.Import) -> ast.AST:
        if "weakref" in (getattr(node, "module", ""), *(x.name for x in node.names)):
            raise Refused(node, "a native object cannot have a weak reference")
        return node

    visit_Import = visit_ImportFrom

    def visit_Lambda(self, node: ast.Lambda) -> ast.AST:
        """Mypyc would enforce the types that mypy has guessed for the parameters."""
        self.generic_visit(node)
        return ast.Call(ast.Name("_cast"), [ast.Name("_Any"), node], [])

    def visit_Subscript(self, node: ast.Subscript) -> ast.AST:
        """Mypyc evaluates the bounds of some slices twice."""
        self.generic_visit(node)
        part = node.slice
        if isinstance(part, ast.Slice) and not all(map(_is_pure, ast.walk(part))):
            bounds = (part.lower, part.upper, part.step)
            arguments = [one or ast.Constant(None) for one in bounds]
            if not isinstance(node.ctx, ast.Load):
                raise Refused(node, "the bounds of this slice must be variables")
            # In a subscript of `bytes`, mypyc would take a slice object for an integer.
            whole = ast.Call(ast.Name("slice"), arguments, [])
            return ast.Call(ast.Name("_getitem"), [node.value, whole], [])
        return node

    def visit_ExceptHandler(self, node: ast.ExceptHandler) -> ast.AST:
        """Mypyc gives all variables `error` of a function the type of the first one."""
        if node.name:
            old, node.name = node.name, f"{node.name}_{node.lineno}"
            self.generic_visit(node)  # first, since an inner handler may use the name
            for one in ast.walk(node):
                if isinstance(one, ast.arg) and one.arg == old:
                    raise Refused(node, f"a parameter hides the exception {old}")
                if isinstance(one, ast.Name) and one.id == old:
                    one.id = node.name
            return node
        return self.generic_visit(node)

    def visit_Compare(self, node: ast.Compare) -> ast.AST:
        """`x in (*a, *b)` crashes the compiler."""
        self.generic_visit(node)
        for at, one in enumerate(node.comparators):
            if any(isinstance(item, ast.Starred) for item in getattr(one, "elts", ())):
                node.comparators[at] = ast.Call(ast.Name("tuple"), [one], [])
        return node

    def visit(self, node: ast.AST) -> Any:
        """
        Mypyc would turn an `int` in the place of a `float` into a `float`, which prints
        differently, and is inexact beyond 2**53.
        """
        for field in ("annotation", "returns"):
            for one in ast.walk(getattr(node, field, None) or ast.Pass()):
                if isinstance(one, ast.Name) and one.id == "float":
                    one.id = "_Any"
        return super().visit(node)


def _is_cleanup(node: ast.AST) -> bool:
    """Whether this statement runs code when its generator is closed."""
    if isinstance(node, ast.Try):
        caught = [
            ast.unparse(one.type or ast.Name("BaseException")) for one in node.handlers
        ]
        is_caught = any("BaseException" in x or "GeneratorExit" in x for x in caught)
        return is_caught or bool(node.finalbody)
    return isinstance(node, ast.With | ast.AsyncWith)


def _inside(node: ast.AST) -> list[ast.AST]:
    return list(ast.walk(node))[1:]


def _is_pure(node: ast.AST) -> bool:
    """Whether this part of an expression may be evaluated twice."""
    is_length = isinstance(node, ast.Call) and ast.unparse(node.func) == "len"
    return is_length or isinstance(node, _PLAIN_BOUNDS)


def rewrite_class(cls: ast.ClassDef, plain: type, is_native: bool) -> list[ast.stmt]:
    """
    Rewrite the body and the decorators of `cls`, and return the statements for it.

    @param plain: the class that Python has made of it.
    @raise Refused: it has a decorator that mypyc would not apply as Python does.
    """
    cls.body = [new for one in cls.body for new in _assignments(one, plain)]
    if issubclass(plain, enum.Enum | tuple) or getattr(plain, "_is_protocol", False):
        if cls.decorator_list:
            raise Refused(cls, "a protocol, enum or tuple cannot have a decorator")
        return [cls]
    decorators, cls.decorator_list = cls.decorator_list, []
    for one in decorators:
        if name_of(one) != "implementer":
            raise Refused(one, "this decorator of a class is not supported")
    # A decorated class would not be native.  zope's decorator changes it in place.
    calls = [f"{ast.unparse(one)}({cls.name})" for one in reversed(decorators)]
    cached = [
        method
        for method in methods_of(cls).values()
        if "cached_property" in map(name_of, method.decorator_list)
    ]
    if is_native:
        cls.body = [one for one in cls.body if not _is_slots(one)] or [ast.Pass()]
        for method in cached:
            _write_out_cache(cls, method)
    else:
        cls.decorator_list = [expression("_mypyc_attr(native_class=False)")]
        calls += [f"_cache({cls.name}, {method.name!r})" for method in cached]
    return [cls, *statements("\n".join(calls))]


def _is_slots(node: ast.stmt) -> bool:
    return isinstance(node, ast.Assign) and name_of(node.targets[0]) == "__slots__"


def _assignments(node: ast.stmt, plain: Any) -> list[ast.stmt]:
    """In a class, mypyc compiles neither `a = b = 0` nor an alias in an enum."""
    if not isinstance(node, ast.Assign):
        return [node]
    names = list(map(name_of, node.targets))
    if issubclass(plain, enum.Enum) and name_of(node.value) in plain.__members__:
        return statements(f"{names[0]} = {plain[names[0]].value!r}")
    if len(names) == 1:
        return [node]
    if not isinstance(node.value, ast.Constant):
        raise Refused(node, "a chained assignment in a class must be of a constant")
    return statements("\n".join(f"{name} = {node.value.value!r}" for name in names))


def _write_out_cache(cls: ast.ClassDef, method: ast.FunctionDef) -> None:
    """A native class has no `__dict__`, in which `cached_property` keeps its value."""
    name, returns = method.name, ast.unparse(method.returns or ast.Name("_Any"))
    method.name, method.decorator_list = f"_compute_{name}", []
    cls.body += statements(
        f"_has_{name}: bool = False\n"
        f"_cached_{name}: _Any = None\n"
        "@property\n"
        f"def {name}(self) -> {returns}:\n"
        f"    if not self._has_{name}:\n"
        f"        self._cached_{name} = self._compute_{name}()\n"
        f"        self._has_{name} = True\n"
        f"    return self._cached_{name}\n"
        f"@{name}.setter\n"
        f"def {name}(self, value: {returns}) -> None:\n"
        f"    self._cached_{name}, self._has_{name} = value, True"
    )
