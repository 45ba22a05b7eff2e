"""Lets the client's classes load the pickles of earlier releases."""

from __future__ import annotations

from typing import Any, TypeVar

from attrs import fields

T = TypeVar("T")


def loads_earlier_pickles(cls: type[T]) -> type[T]:
    """
    Give the keyword-only fields of the frozen attrs class `cls` their defaults if a
    pickle lacks them, as one in a cache may after an upgrade.  attrs leaves them unset.
    """
    kind: Any = cls
    set_state = kind.__setstate__
    defaults = {one.name: one.default for one in fields(kind) if one.kw_only}
    kind.__setstate__ = lambda self, state: set_state(self, defaults | state)
    return cls
