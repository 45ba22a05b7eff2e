"""
Compares the keys of a source with those of a target, by merging two sorted streams.

::

    source: a=1  b=2  c=3         MISSING a, SAME b, CHANGED c, SURPLUS d
    target:      b=2  c=0  d=4

This module neither knows where the keys come from, nor writes any.

Rules:

* Only one key of each stream is held, so any number of keys can be compared.
* When a key is yielded, the target has been read up to that key or beyond.  So the
  caller may write the key to the target, and does not meet it again in the stream.
* A stream that is out of order is an error, because the merge would otherwise report
  keys as surplus that the source has.
"""

from __future__ import annotations

import enum
from collections.abc import AsyncIterator
from typing import TypeVar

from attrs import frozen

from kvdb.client.errors import UnexpectedResponse
from kvdb.client.model import KeyValue
from kvdb.common.escaping import escaped
from kvdb.tools.transfer.key_source import SourceKey

T = TypeVar("T")
Record = TypeVar("Record", SourceKey, KeyValue[bytes])


class Kind(enum.Enum):
    """How a key in the target relates to the same key in the source."""

    MISSING = "only the source has the key"
    CHANGED = "both have the key, with different values"
    SAME = "both have the key, with the same value"
    SURPLUS = "only the target has the key"


@frozen(slots=True)
class Difference:
    """A key, with its records in the source and the target; None where it has none."""

    key: bytes
    source: SourceKey | None
    target: KeyValue[bytes] | None

    @property
    def kind(self) -> Kind:
        """How the target's record relates to the source's."""
        if self.source is None:
            return Kind.SURPLUS
        if self.target is None:
            return Kind.MISSING
        return Kind.SAME if self.source.value == self.target.value else Kind.CHANGED


async def differences(
    source: AsyncIterator[SourceKey], target: AsyncIterator[KeyValue[bytes]]
) -> AsyncIterator[Difference]:
    """
    Yield a `Difference` for every key that is in either stream, in byte order.

    @raise UnexpectedResponse: the keys of a stream are not in ascending byte order.
    """
    there, here = await next_or_none(source), await next_or_none(target)
    while True:
        if there is not None and (here is None or there.key < here.key):
            yield Difference(there.key, there, None)
            there = await _after(there, source, "source")
        elif here is None:
            return
        elif there is None or here.key < there.key:
            yield Difference(here.key, None, here)
            here = await _after(here, target, "target")
        else:
            yield Difference(here.key, there, here)
            there = await _after(there, source, "source")
            here = await _after(here, target, "target")


async def next_or_none(stream: AsyncIterator[T]) -> T | None:
    """Return the next item of `stream`, or None at its end."""
    # Not `anext(stream, None)`: in CPython, that fails with a TypeError when the stream
    # awaits a Deferred whose result is a tuple, which it takes for several arguments.
    try:
        return await anext(stream)
    except StopAsyncIteration:
        return None


async def _after(
    last: Record, stream: AsyncIterator[Record], name: str
) -> Record | None:
    """Return the record that follows `last` in `stream`, or None at its end."""
    record = await next_or_none(stream)
    if record is not None and record.key <= last.key:
        raise UnexpectedResponse(
            f"the keys of the {name} are out of order:"
            f" {escaped(record.key)} follows {escaped(last.key)}"
        )
    return record
