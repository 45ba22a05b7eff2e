"""The interface to the servers and files from which `import` and `export` read keys."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from typing import Final, Protocol

from attrs import frozen

FILE_PAGE_KEYS: Final = 500  # the maximum number of keys in a page
FILE_PAGE_BYTES: Final = 1 << 20
"""A page of keys from a file ends with the key that reaches this many bytes."""


@frozen(slots=True)
class SourceKey:
    """
    A key and its value, read from the server or file that is being imported.

    @ivar has_lease: whether the key is deleted when a lease ends.
    """

    key: bytes
    value: bytes
    has_lease: bool

    @property
    def size(self) -> int:
        """The bytes of the key and the value together."""
        return len(self.key) + len(self.value)


@frozen(slots=True)
class SourcePage:
    """
    A page of keys, read from the server or file that is being imported.

    @ivar revision: 0 if the source has no revisions.
    @ivar left: the number of keys in this page and all later ones; 0 if it is unknown.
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


def in_pages(entries: Iterable[SourceKey]) -> Iterator[list[SourceKey]]:
    """Divide the keys of a file into at least one page."""
    page: list[SourceKey] = []
    size = 0
    for entry in entries:
        if len(page) == FILE_PAGE_KEYS or size >= FILE_PAGE_BYTES:
            yield page
            page, size = [], 0
        page.append(entry)
        size += entry.size
    yield page
