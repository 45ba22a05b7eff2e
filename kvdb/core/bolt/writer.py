"""
Writes a bbolt file as a stream.

::

    meta, meta | leaves and branches of each bucket | free pages | root bucket

The file's first page says how long the file is and where its root bucket is.  So the
writer makes two passes.  The first adds up the sizes of the records, in any order, and
reserves as many pages as any order can need.  The second reads the records in order,
and leaves the pages free that it has not needed.

Rules: the records of a bucket are in the order of their keys, and within the `Extent`
that the first pass has found; memory holds one key and one number for each leaf; each
step of either pass is as short as the steps of the buckets' sources.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, TypeAlias

from attrs import define, frozen

from kvdb.core.bolt.pages import (
    BRANCH_ELEMENT,
    BUCKET,
    LEAF_ELEMENT,
    PAGE_BYTES,
    PAGE_HEADER,
    Kind,
    branch_page,
    leaf_page,
    meta_page,
    pages_for,
)

LEAF_BYTES: Final = 64 << 10
"""
The bytes of records after which a leaf of a bbolt file ends.  One page is reserved for
the unused end of each leaf, so smaller leaves would make the file larger.  bbolt splits
a leaf into single pages when it first changes it.
"""

BRANCH_CHILDREN: Final = 120
"""The most children of a branch.  With etcd's revisions as keys, they fill one page."""

_META_PAGES: Final = 2

_EMPTY_BUCKET: Final = BUCKET.pack(0, 0) + PAGE_HEADER.pack(0, Kind.LEAF, 0, 0)

Pairs: TypeAlias = Sequence[tuple[bytes, bytes]]


@frozen(slots=True)
class Extent:
    """
    Upper bounds on some records of a bucket.

    @ivar count: the number of the records.
    @ivar size: the bytes of their keys and values.
    @ivar longest_key: the bytes of their longest key.
    """

    count: int = 0
    size: int = 0
    longest_key: int = 0

    @classmethod
    def of(cls, pairs: Pairs) -> Extent:
        """Measure the given keys and values."""
        size = sum(len(key) + len(value) for key, value in pairs)
        return cls(len(pairs), size, max((len(key) for key, _ in pairs), default=0))

    def __add__(self, other: Extent) -> Extent:
        longest = max(self.longest_key, other.longest_key)
        return Extent(self.count + other.count, self.size + other.size, longest)

    def most_pages(self) -> int:
        """The most pages that a bucket with these records can need."""
        size = self.size + self.count * LEAF_ELEMENT.size
        nodes = min(self.count, size // LEAF_BYTES + 1)
        pages = (size + nodes * PAGE_HEADER.size) // PAGE_BYTES + nodes
        children = BRANCH_CHILDREN * (BRANCH_ELEMENT.size + self.longest_key)
        while nodes > 1:
            nodes = -(-nodes // BRANCH_CHILDREN)
            pages += nodes * pages_for(PAGE_HEADER.size + children)
        return pages


@frozen(slots=True)
class Bucket:
    """
    The source of the records of one bucket in a bbolt file that is to be written.

    @ivar extents: measures all records, a few in each step and in any order.
    @ivar pairs: returns the keys with their values, a few in each step and in order.
    """

    name: bytes
    extents: Callable[[], Iterable[Extent]]
    pairs: Callable[[], Iterable[Pairs]]

    @classmethod
    def of(cls, name: bytes, *pairs: tuple[bytes, bytes]) -> Bucket:
        """Return a bucket with the given keys and values, which are held in memory."""
        return cls.reading(name, lambda: [pairs])

    @classmethod
    def reading(cls, name: bytes, pairs: Callable[[], Iterable[Pairs]]) -> Bucket:
        """Return a bucket that is measured by reading its `pairs` once more."""
        return cls(name, lambda: map(Extent.of, pairs()), pairs)


@define(slots=True, eq=False)
class BoltWriter:
    """
    Generates a bbolt file from buckets: first run `plan` to its end, then `pages`.

    @ivar buckets: the buckets to write, in the order of their names.
    @ivar size: the length of the file in bytes, once it is planned.
    """

    buckets: Sequence[Bucket]
    size: int = 0
    _root: int = 0
    _next_page: int = _META_PAGES

    def plan(self) -> Iterator[None]:
        """
        Compute the file's size.  The generator yields after each step, so that the
        caller can spread the work over several turns.
        """
        self._root = _META_PAGES
        for bucket in self.buckets:
            total = Extent()
            for extent in bucket.extents():
                total += extent
                yield
            self._root += total.most_pages()
        longest = [(bucket.name, _EMPTY_BUCKET) for bucket in self.buckets]
        self.size = self._root * PAGE_BYTES + len(leaf_page(0, longest))

    def pages(self) -> Iterator[bytes]:
        """
        Yield the planned file in pieces of whole pages, and `b""` after each step.
        """
        for number in range(_META_PAGES):
            yield meta_page(number, self._root, self.size // PAGE_BYTES)
        buckets = []
        for bucket in self.buckets:
            value = yield from self._tree(bucket)
            buckets.append((bucket.name, value))
        step = pages_for(LEAF_BYTES)
        for start in range(self._next_page, self._root, step):
            yield bytes(min(step, self._root - start) * PAGE_BYTES)
        root = leaf_page(self._root, buckets, are_buckets=True)
        yield root.ljust(self.size - self._root * PAGE_BYTES, b"\0")

    def _tree(self, bucket: Bucket) -> Generator[bytes, None, bytes]:
        """Yield the pages of `bucket`, and return its value in the root bucket."""
        level = []
        for pairs in _leaves(bucket.pairs()):
            if pairs:
                level.append((pairs[0][0], self._next_page))
                yield self._place(leaf_page(self._next_page, pairs))
            else:
                yield b""
        while len(level) > 1:
            below, level = level, []
            # Evenly, because bbolt panics at a deletion below a branch with one child.
            count = -(-len(below) // BRANCH_CHILDREN)
            ends = [len(below) * at // count for at in range(count + 1)]
            for start, end in pairwise(ends):
                children = below[start:end]
                level.append((children[0][0], self._next_page))
                yield self._place(branch_page(self._next_page, children))
        return BUCKET.pack(level[0][1], 0) if level else _EMPTY_BUCKET

    def _place(self, pages: bytes) -> bytes:
        """Count `pages` as the next ones of the file, and return them."""
        self._next_page += len(pages) // PAGE_BYTES
        assert self._next_page <= self._root, "the records exceed their extents"
        return pages


def _leaves(steps: Iterable[Pairs]) -> Iterator[Pairs]:
    """Yield the records of each leaf, and no records after each of the `steps`."""
    leaf, size, element = [], 0, LEAF_ELEMENT.size
    for pairs in steps:
        for pair in pairs:
            leaf.append(pair)
            size += element + len(pair[0]) + len(pair[1])
            if size >= LEAF_BYTES:
                yield leaf
                leaf, size = [], 0
        yield ()
    yield leaf
