"""
An immutable mapping from which a changed version can be made without copying all keys.

The contents are a stack of dictionaries, in which a newer layer overrides the older
ones.  A change adds a layer, and shares the others with the earlier version.

Rules:

* a layer never changes once it is in a stack, so any thread can read it without a lock;
* each layer is more than twice as large as the next newer one.  So both a lookup and,
  on average, a change take time in proportion to the logarithm of the number of keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, TypeVar

T = TypeVar("T")

_DELETED: Final = object()
"""The value with which a layer hides a key of an older layer."""


class LayeredMapping(Mapping[str, T]):
    """An immutable mapping that shares most of its memory with its earlier versions."""

    def __init__(self, contents: Mapping[str, T] | None = None) -> None:
        self._layers: tuple[dict[str, Any], ...] = (dict(contents or {}),)
        self._length = len(self._layers[0])

    def changed(
        self, written: Mapping[str, T], deleted: Iterable[str]
    ) -> LayeredMapping[T]:
        """Return a version without the keys `deleted`, and with the items `written`."""
        top: dict[str, Any] = {name: _DELETED for name in deleted if name in self}
        top.update(written)
        if not top:
            return self
        version: LayeredMapping[T] = LayeredMapping()
        version._length = self._length + sum(
            (value is not _DELETED) - (name in self) for name, value in top.items()
        )
        older = list(self._layers)
        while older and len(older[-1]) <= 2 * len(top):
            top = older.pop() | top
        version._layers = (*older, top if older else _without_deleted(top))
        return version

    def __getitem__(self, name: str) -> T:
        for layer in reversed(self._layers):
            if name in layer:
                value: T = layer[name]
                if value is _DELETED:
                    break
                return value
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        layers = self._layers
        if len(layers) > 1:
            # Iterating visits all keys anyway, and one layer speeds up later reads.
            merged: dict[str, Any] = {}
            for layer in layers:
                merged.update(layer)
            layers = self._layers = (_without_deleted(merged),)
        return iter(layers[0])

    def __len__(self) -> int:
        return self._length

    def __repr__(self) -> str:
        return repr(dict(self))

    def __reduce__(self) -> tuple[Any, ...]:
        return LayeredMapping, (dict(self),)  # a copy of `_DELETED` would be a value


def _without_deleted(layer: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in layer.items() if value is not _DELETED}
