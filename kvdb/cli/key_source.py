"""The interface between `import` and the servers and files from which it reads keys."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

from attrs import frozen


@frozen(slots=True)
class SourceKey:
    """
    A key and its value, read from the server or file that is being imported.

    @ivar has_lease: whether the key is deleted when a lease ends.
    """

    key: bytes
    value: bytes
    has_lease: bool


@frozen(slots=True)
class SourcePage:
    """
    A page of keys, read from the server or file that is being imported.

    @ivar left: the number of keys in this page and all later ones.
    """

    revision: int
    left: int
    entries: Sequence[SourceKey]


class KeySource(Protocol):
    """A server or file from which `import` reads keys."""

    def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """
        Yield the keys that begin with `prefix`, in byte order and all as of one
        revision.  There is at least one page, which is empty only if no key has the
        prefix.  A source that cannot deliver every key raises an error rather than
        ending early, because `import --delete` deletes the keys that were not yielded.
        """
