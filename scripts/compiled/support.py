"""What the rewritten modules of the compiled build need at run time."""

from __future__ import annotations

from functools import cached_property, wraps
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Any

import attrs

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr
else:

    def mypyc_attr(**_):
        """Stand in for the compiler's decorator, whose package members do not have."""
        return lambda cls: cls


__all__ = [
    "NOTHING",
    "attributes",
    "cache",
    "closed_if_dropped",
    "mypyc_attr",
    "repr_of",
]

NOTHING: Any = attrs.NOTHING
"""Stands for an argument that was not given."""


def attributes(*fields: tuple[str, bool, bool, bool]) -> Any:
    """
    Describe a class's fields for `attrs.evolve`, `attrs.asdict` and `attrs.fields`.

    @param fields: the name of each, and its options `init`, `repr` and `eq`.
    """
    describe: Any = attrs.Attribute
    return tuple(
        describe(
            name=name,
            alias=name.lstrip("_"),
            init=has_init,
            repr=has_repr,
            eq=has_eq,
            default=NOTHING,
            validator=None,
            cmp=None,
            hash=None,
            inherited=False,
        )
        for name, has_init, has_repr, has_eq in fields
    )


@recursive_repr("...")
def repr_of(instance: Any) -> str:
    """Return the `repr` that attrs gives `instance`, without its hidden fields."""
    shown = [one.name for one in instance.__attrs_attrs__ if one.repr]
    fields = ", ".join(f"{name}={getattr(instance, name, NOTHING)!r}" for name in shown)
    return f"{type(instance).__qualname__}({fields})"


def closed_if_dropped(is_coroutine: bool) -> Any:
    """
    Return a decorator that puts a plain generator or coroutine around a compiled one.
    Only a plain one is closed when it is freed unfinished, which runs its `finally`.
    """

    def decorate(function: Any) -> Any:
        def generator(*arguments: Any, **options: Any) -> Any:
            return (yield from function(*arguments, **options))

        async def coroutine(*arguments: Any, **options: Any) -> Any:
            return await function(*arguments, **options)

        return wraps(function)(coroutine if is_coroutine else generator)

    return decorate


def cache(cls: type, name: str) -> None:
    """Make `name` a `cached_property` again: mypyc makes it a read-only `property`."""
    if isinstance(found := vars(cls)[name], property):
        # Python 3.14 copies the function's `__module__`, which `found.__get__` lacks.
        def compute(instance: object) -> Any:
            return found.__get__(instance)

        cached: Any = cached_property(compute)
        cached.__set_name__(cls, name)
        setattr(cls, name, cached)
