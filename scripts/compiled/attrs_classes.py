"""
Writes out the methods that attrs generates at import, so that mypyc can compile them.

The order of the fields, and their options, come from the class that attrs has made of
the plain source.  Only annotations and defaults come from the syntax tree.

Rules:

* The fields of a frozen class become `Final`, for which a native class has no setter.
  An assignment raises `AttributeError`, the base class of attrs' error.
* `repr` leaves out the fields with `repr=False`, which may be secrets.
* An option that is not listed here is refused.
"""

from __future__ import annotations

import ast
import builtins
import copy
from collections.abc import Collection, Mapping
from typing import Any, Final

import attrs

from scripts.compiled.syntax import Refused, methods_of, name_of, statements

DECORATORS: Final = ("define", "frozen")
CLASS_OPTIONS: Final = {"slots", "eq", "kw_only", "repr", "init", "unsafe_hash"}
FIELD_OPTIONS: Final = {"default", "factory", "init", "kw_only", "repr", "eq"}
UNSUPPORTED_HOOKS: Final = {"__attrs_pre_init__", "__attrs_init_subclass__"}


@attrs.frozen
class Declaration:
    """
    What the source says of a field.

    @ivar module: the module whose names the expressions use.
    @ivar default: the expression that is evaluated once, or None.
    @ivar factory: the expression that is evaluated for each instance, or None.
    """

    module: str
    annotation: ast.expr
    default: ast.expr | None
    factory: ast.expr | None


Declarations = Mapping[type, Mapping[str, Declaration]]
"""The fields that each attrs class of the compiled modules declares itself."""


def decorator_of(cls: ast.ClassDef) -> ast.expr | None:
    """Return the decorator that makes `cls` an attrs class, if it has one."""
    return next((one for one in cls.decorator_list if name_of(one) in DECORATORS), None)


def _keywords(node: ast.expr, known: set[str]) -> dict[str, ast.expr]:
    if not isinstance(node, ast.Call):
        return {}
    found = {str(one.arg): one.value for one in node.keywords}
    if node.args or found.keys() - known:
        raise Refused(node, f"only these options are reproduced: {sorted(known)}")
    return found


def _flags(options: Mapping[str, ast.expr]) -> dict[str, bool]:
    flags = {}
    for name, value in options.items():
        if not (isinstance(value, ast.Constant) and isinstance(value.value, bool)):
            raise Refused(value, f"{name} must be True or False")
        flags[name] = value.value
    return flags


def _fields_in(cls: ast.ClassDef) -> dict[str, ast.AnnAssign]:
    return {
        name_of(one.target): one
        for one in cls.body
        if isinstance(one, ast.AnnAssign) and name_of(one.annotation) != "ClassVar"
    }


def declarations_of(cls: ast.ClassDef, module: str) -> dict[str, Declaration]:
    """
    Read the fields that the attrs class `cls` declares.

    @raise Refused: one of them uses a feature of attrs that is not reproduced.
    """
    fields, found = _fields_in(cls), {}
    for name, method in methods_of(cls).items():
        targets = [getattr(one, "value", one) for one in method.decorator_list]
        if name in UNSUPPORTED_HOOKS or fields.keys() & map(name_of, targets):
            raise Refused(method, "this hook of attrs is not reproduced")
    for name, field in fields.items():
        default, factory = field.value, None
        if isinstance(default, ast.Call) and name_of(default) == "field":
            options = _keywords(default, FIELD_OPTIONS)
            default = options.pop("default", None)
            if "factory" in options:
                factory = _call_of(options.pop("factory"), takes_self=False)
            _flags(options)
        if isinstance(default, ast.Call) and name_of(default) == "Factory":
            flags = _flags({str(one.arg): one.value for one in default.keywords})
            [function] = default.args
            default, factory = None, _call_of(function, flags.get("takes_self", False))
        found[name] = Declaration(module, field.annotation, default, factory)
    return found


def _call_of(factory: ast.expr, takes_self: bool) -> ast.expr:
    """The expression, in `__init__`, for the result of a field's `factory`."""
    arguments = "self" if takes_self else ""
    if isinstance(factory, ast.Lambda) and ast.unparse(factory.args) == arguments:
        return factory.body
    return ast.Call(factory, [ast.Name("self")] if takes_self else [], [])


def alias_of(module: str) -> str:
    """The name under which a rewritten module imports the module of a base class."""
    return "_" + module.replace(".", "_")


@attrs.frozen
class Expansion:
    """
    The attrs class `cls`, of which attrs has made `plain`.

    @ivar compiled: the names of the compiled modules.
    @ivar is_native: whether it becomes a native class.
    @ivar defaults: the assignments that must precede the class.
    """

    cls: ast.ClassDef
    plain: Any
    declarations: Declarations
    compiled: Collection[str]
    is_native: bool
    defaults: list[str] = attrs.field(factory=list, init=False)

    def write_out(self) -> list[ast.stmt]:
        """
        Replace the class's decorator with the methods that it would generate, and
        return the statements that must precede the class.

        @raise Refused: the class uses a feature of attrs that is not reproduced.
        """
        cls, decorator = self.cls, decorator_of(self.cls)
        assert decorator is not None, "it is an attrs class"
        flags = _flags(_keywords(decorator, CLASS_OPTIONS))
        is_frozen = name_of(decorator) == "frozen"
        own, bases = methods_of(cls), self.plain.__mro__[1:]
        if issubclass(self.plain, BaseException):
            raise Refused(cls, "an exception cannot be an attrs class")
        if is_frozen and (not self.is_native or any(map(attrs.has, bases))):
            raise Refused(cls, "a frozen class cannot have such a base or subclass")
        for heir in type.__subclasses__(self.plain):
            # attrs would give it the inherited fields without their defaults.
            is_attrs_class = "__attrs_attrs__" in vars(heir)
            if is_attrs_class and heir.__module__ not in self.compiled:
                raise Refused(cls, f"its subclass in {heir.__module__} is not compiled")
        if not flags.get("slots", True):
            raise Refused(cls, "a native class cannot have slots=False")
        is_initializer = flags.get("init", True) and "__init__" not in own
        added = []
        if is_initializer or "__attrs_init__" in ast.unparse(cls):
            name = "__init__" if is_initializer else "__attrs_init__"
            added.append(self._initializer(name, is_frozen))
        elif is_frozen:
            raise Refused(cls, "a frozen class cannot have its own __init__")
        if flags.get("repr", True) and "__repr__" not in own:
            added.append("def __repr__(self) -> str: return _repr_of(self)")
        has_eq = flags.get("eq", "__eq__" not in own and "__ne__" not in own)
        if has_eq:
            added.append(self._equality())
        if flags.get("unsafe_hash") or (has_eq and is_frozen and "__hash__" not in own):
            added.append(self._hash())
        cls.decorator_list.remove(decorator)
        for field in _fields_in(cls).values():
            field.value = None
            if is_frozen:
                cls.body.remove(field)
        cls.body += statements("\n".join([*self._metadata(), *added]))
        return statements("\n".join(self.defaults))

    def _declaration(self, name: str) -> Declaration:
        for cls in self.plain.__mro__:
            if name in self.declarations.get(cls, ()):
                return self.declarations[cls][name]
        raise Refused(self.cls, f"{name} is a field of a class that is not compiled")

    def _text(self, node: ast.expr, module: str) -> str:
        """The source of `node`, which stands in `module`, for use in the class."""
        node = copy.deepcopy(node)
        if module != self.plain.__module__:
            for one in ast.walk(node):
                if isinstance(one, ast.Name) and one.id not in {"self", *dir(builtins)}:
                    one.id = f"{alias_of(module)}.{one.id}"
        return ast.unparse(node)

    def _initializer(self, method: str, is_frozen: bool) -> str:
        fields = attrs.fields(self.plain)
        aliases = {one.alias for one in fields if one.init}
        positional, keywords, body = [], [], []
        for field in fields:
            declared = self._declaration(field.name)
            annotation, default, factory = (
                one and self._text(one, declared.module)
                for one in (declared.annotation, declared.default, declared.factory)
            )
            for one in ast.walk(declared.factory or ast.Pass()):
                if isinstance(one, ast.Name) and one.id in aliases:
                    raise Refused(self.cls, f"a parameter would hide the name {one.id}")
            value = factory or default
            if field.init:
                value, parameter = field.alias, f"{field.alias}: {annotation}"
                if factory:
                    value = f"({factory}) if {value} is _NOTHING else {value}"
                    parameter = f"{field.alias}: _Any = _NOTHING"
                elif default:
                    parameter += f" = {default}"
                (keywords if field.kw_only else positional).append(parameter)
            elif default and not isinstance(declared.default, ast.Constant):
                # attrs evaluates a default once, and not for each instance.
                value = f"_default_{self.cls.name}_{field.name}"
                self.defaults.append(f"{value}: _Final = {default}")
            final = f": _Final[{annotation}]" if is_frozen else ""
            if value:
                body.append(f"self.{field.name}{final} = {value}")
            elif is_frozen:
                raise Refused(self.cls, f"the frozen field {field.name} has no value")
        if hasattr(self.plain, "__attrs_post_init__"):
            body.append("self.__attrs_post_init__()")
        parameters = ["self", *positional, *(["*", *keywords] if keywords else [])]
        lines = "".join(f"\n    {line}" for line in body or ["pass"])
        return f"def {method}({', '.join(parameters)}) -> None:{lines}"

    def _compared(self) -> list[str]:
        return [one.name for one in attrs.fields(self.plain) if one.eq]

    def _equality(self) -> str:
        # mypyc needs the `isinstance` to reach the fields directly.
        terms = [f"isinstance(other, {self.cls.name})", "type(other) is type(self)"]
        terms += [f"self.{name} == other.{name}" for name in self._compared()]
        return f"def __eq__(self, other: object) -> bool: return {' and '.join(terms)}"

    def _hash(self) -> str:
        values = "".join(f"self.{name}, " for name in self._compared())
        return f"def __hash__(self) -> int: return hash(({values}))"

    def _metadata(self) -> list[str]:
        rows = [(x.name, x.init, x.repr, x.eq) for x in attrs.fields(self.plain)]
        return [
            f"__match_args__: _Final = {self.plain.__match_args__!r}",
            f"__attrs_attrs__: _ClassVar[_Any] = _attributes(*{rows!r})",
        ]
