"""
Writes a bbolt file as a stream.

The file's first page says how long the file is and where its trees begin.  So the
writer makes two passes: it plans the pages from the lengths of all records, and then
reads the records themselves.

Rules: the records of a bucket are in the order of their keys, and are the same in both
passes; between the passes, memory holds one key and three numbers for each leaf; a page
is filled to its end, and a record that is longer than a page gets its own leaf.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from attrs import define, field, frozen

from kvdb.bolt.pages import (
    BRANCH_ELEMENT,
    BUCKET,
    LEAF_ELEMENT,
    PAGE_BYTES,
    PAGE_HEADER,
    Kind,
    branch_page,
    free_list_page,
    leaf_page,
    meta_page,
    pages_for,
)

PLANNED_PAIRS: Final = 500
"""How many records' lengths are read in one step of planning a bbolt file."""

_FREE_LIST: Final = 2
"""The number of the page that holds the list of free pages."""

_ROOT: Final = 3
"""The number of the page that holds the root bucket, which lists all other buckets."""

_FIRST_LEAF: Final = 4
"""The number of the first page that holds a bucket's records."""

_EMPTY_BUCKET: Final = BUCKET.pack(0, 0) + PAGE_HEADER.pack(0, Kind.LEAF, 0, 0)


@frozen(slots=True)
class Bucket:
    """
    The source of the records of one bucket in a bbolt file that is to be written.

    @ivar lengths: returns the keys, each with the length of its value.
    @ivar pairs: returns the keys, each with its value.
    """

    name: bytes
    lengths: Callable[[], Iterator[tuple[bytes, int]]]
    pairs: Callable[[], Iterator[tuple[bytes, bytes]]]

    @classmethod
    def of(cls, name: bytes, *pairs: tuple[bytes, bytes]) -> Bucket:
        """Return a bucket with the given keys and values, which are held in memory."""
        lengths = [(key, len(value)) for key, value in pairs]
        return cls(name, lambda: iter(lengths), lambda: iter(pairs))


@define(slots=True, eq=False)
class _Tree:
    """
    The pages of a bucket: its leaves, then the branches above them, the root last.

    @ivar end: the number of the page after the last one.
    @ivar firsts: the first key of each leaf.
    @ivar counts: the number of records in each leaf.
    @ivar branches: the encoded branches.
    """

    bucket: Bucket
    start: int
    end: int = 0
    firsts: list[bytes] = field(factory=list)
    counts: array[int] = field(factory=lambda: array("H"))
    numbers: array[int] = field(factory=lambda: array("Q"))
    branches: list[bytes] = field(factory=list)

    @property
    def value(self) -> bytes:
        """The value that stands for this bucket in the file's root bucket."""
        if not self.firsts:
            return _EMPTY_BUCKET
        if not self.branches:
            return BUCKET.pack(self.start, 0)
        return BUCKET.pack(self.end - len(self.branches[-1]) // PAGE_BYTES, 0)

    def plan(self) -> Iterator[None]:
        """
        Assign the bucket's records to pages, and yield after each step of that work.
        """
        self.end = self.start
        size = 0
        for number, (key, length) in enumerate(self.bucket.lengths()):
            added = LEAF_ELEMENT.size + len(key) + length
            if size and size + added <= PAGE_BYTES:
                self.counts[-1] += 1
            else:
                self.end += pages_for(size)
                self.firsts.append(key)
                self.counts.append(1)
                self.numbers.append(self.end)
                size = PAGE_HEADER.size
            size += added
            if number % PLANNED_PAIRS == PLANNED_PAIRS - 1:
                yield
        self.end += pages_for(size)
        level = list(zip(self.firsts, self.numbers, strict=True))
        while len(level) > 1:
            above = []
            for children in _group_into_branches(level):
                above.append((children[0][0], self.end))
                page = branch_page(self.end, children)
                self.branches.append(page)
                self.end += len(page) // PAGE_BYTES
                yield
            level = above

    def pages(self) -> Iterator[bytes]:
        """Yield the bucket's encoded pages, as `plan` has laid them out."""
        pairs = self.bucket.pairs()
        for number, count in zip(self.numbers, self.counts, strict=True):
            yield leaf_page(number, list(islice(pairs, count)))
        yield from self.branches


def _group_into_branches(
    children: Sequence[tuple[bytes, int]],
) -> Iterator[Sequence[tuple[bytes, int]]]:
    """
    Split `children` into groups that each fill one branch page.  Every group but the
    last has at least two children.
    """
    start, size = 0, PAGE_HEADER.size
    for place, (key, _) in enumerate(children):
        added = BRANCH_ELEMENT.size + len(key)
        if size + added > PAGE_BYTES and place - start > 1:
            yield children[start:place]
            start, size = place, PAGE_HEADER.size
        size += added
    yield children[start:]


@define(slots=True, eq=False)
class BoltWriter:
    """
    Generates a bbolt file from buckets: first run `plan` to its end, then `pages`.

    @ivar buckets: the buckets to write, in the order of their names.
    @ivar size: the length of the file in bytes, once it is planned.
    """

    buckets: Sequence[Bucket]
    size: int = 0
    _trees: list[_Tree] = field(factory=list)

    def plan(self) -> Iterator[None]:
        """
        Lay out the pages of all buckets and compute the file's size.  The generator
        yields after each step, so that the caller can spread the work over several
        turns.
        """
        end = _FIRST_LEAF
        for bucket in self.buckets:
            tree = _Tree(bucket, end)
            yield from tree.plan()
            self._trees.append(tree)
            end = tree.end
        self.size = end * PAGE_BYTES

    def pages(self) -> Iterator[bytes]:
        """
        Yield the planned file in pieces: one page each, or several for a long record.
        """
        for number in (0, 1):
            yield meta_page(number, _ROOT, _FREE_LIST, self.size // PAGE_BYTES)
        yield free_list_page(_FREE_LIST)
        buckets = [(tree.bucket.name, tree.value) for tree in self._trees]
        yield leaf_page(_ROOT, buckets, are_buckets=True)
        for tree in self._trees:
            yield from tree.pages()
