"""
Reads a file of bbolt.

Rules: a file that is damaged or truncated gets an error that says where, never a
result; a tree with more pages than the file ends with an error, so that none is read
for ever.  One page is kept in memory for each level of a tree.

Pages have no checksums.  The reader checks what bbolt guarantees instead: the elements
of a page and their data follow each other without gaps, and keys are in order.  Damage
within a value is not detected.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import BinaryIO, Final

from attrs import define

from kvdb.core.bolt.pages import (
    BOLT_MAGIC,
    BOLT_VERSION,
    BRANCH_ELEMENT,
    BUCKET,
    CHECKSUM,
    IS_BUCKET,
    LEAF_ELEMENT,
    META,
    PAGE_HEADER,
    Kind,
    checksum,
)

PAGE_SIZES: Final = tuple(1 << power for power in range(10, 17))
"""
The page sizes that a bbolt file may have, in bytes.  A file has the page size of the
machine that created it.
"""

MAX_TREE_DEPTH: Final = 32
"""The most levels that a bucket's tree may have; a deeper tree counts as damaged."""


MAX_BOLT_PAGE_BYTES: Final = 128 << 20
"""
The longest page of a bbolt file, with its overflow pages; a longer one counts as
damaged.  Such a page holds at most four long values, and etcd advises against values
of more than 10 MiB.
"""


class BadBoltFile(Exception):
    """The file is not a bbolt file, or is damaged or truncated."""


@define(slots=True, eq=False)
class BoltReader:
    """
    Reads the buckets of a bbolt file, such as a backup of etcd.

    @ivar page_bytes: the size of the file's pages.
    @ivar pages: the number of pages in the file.
    @ivar bytes_read: the bytes of all pages that were read so far.
    """

    _file: BinaryIO
    page_bytes: int
    pages: int
    _root: int
    _pages_left: int = 0
    bytes_read: int = 0

    @classmethod
    def open(cls, file: BinaryIO) -> BoltReader:
        """
        Return a reader of the bbolt file `file`, as of its newest valid meta page.

        @raise BadBoltFile: the file has no valid meta page.
        """
        found = []
        for place in (0, *PAGE_SIZES):
            file.seek(place)
            data = file.read(PAGE_HEADER.size + META.size + CHECKSUM.size)[
                PAGE_HEADER.size :
            ]
            if len(data) < META.size + CHECKSUM.size:
                continue
            magic, version, size, _, root, _, _, pages, transaction = META.unpack_from(
                data
            )
            if (
                (magic, version) == (BOLT_MAGIC, BOLT_VERSION)
                and size in PAGE_SIZES
                and place in (0, size)
                and CHECKSUM.unpack_from(data, META.size)[0]
                == checksum(data[: META.size])
            ):
                found.append((transaction, size, pages, root))
        if not found:
            raise BadBoltFile(
                "it is not a file of etcd's storage engine, or is damaged"
            )
        _, size, pages, root = max(found)
        return cls(file, size, pages, root)

    def pairs(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """
        Yield the keys and values in the bucket named `bucket`, in the order of the
        keys.

        @raise BadBoltFile: the file is damaged or truncated, or has no such bucket.
        """
        self._pages_left = self.pages
        for is_bucket, name, value in self._elements(self._root, 0):
            if is_bucket and name == bucket:
                if len(value) < BUCKET.size:
                    raise BadBoltFile(f"the bucket {bucket!r} is damaged")
                root = BUCKET.unpack_from(value)[0]
                if root:
                    elements = self._elements(root, 0)
                else:
                    elements = self._leaf_elements(value[BUCKET.size :], 0)
                before = None
                for _, key, content in elements:
                    if before is not None and key <= before:
                        raise BadBoltFile(
                            f"the bucket {bucket.decode('latin-1')!r} is damaged: its"
                            " keys are out of order"
                        )
                    before = key
                    yield key, content
                return
        raise BadBoltFile(f"it has no bucket {bucket.decode('latin-1')!r}")

    def _elements(self, number: int, depth: int) -> Iterator[tuple[bool, bytes, bytes]]:
        """
        Yield each leaf element in the tree under page `number`: whether it is a bucket,
        its key, and its value.
        """
        kind, page = self._page(number)
        if kind == Kind.LEAF:
            yield from self._leaf_elements(page, number)
        elif kind == Kind.BRANCH and depth < MAX_TREE_DEPTH:
            for child in self._children(page, number):
                yield from self._elements(child, depth + 1)
        else:
            raise self._damaged(number)

    def _children(self, page: bytes, number: int) -> Iterator[int]:
        """Yield the numbers of the pages under the branch `page`."""
        table = self._table(page, number, BRANCH_ELEMENT)
        if not table:
            raise self._damaged(number)
        start, end = PAGE_HEADER.size, PAGE_HEADER.size + len(table)
        for offset, length, child in BRANCH_ELEMENT.iter_unpack(table):
            if start + offset != end:
                raise self._damaged(number)
            start, end = start + BRANCH_ELEMENT.size, end + length
            yield child

    def _leaf_elements(
        self, page: bytes, number: int
    ) -> Iterator[tuple[bool, bytes, bytes]]:
        table = self._table(page, number, LEAF_ELEMENT)
        start, end = PAGE_HEADER.size, PAGE_HEADER.size + len(table)
        for flags, offset, length, rest in LEAF_ELEMENT.iter_unpack(table):
            first, middle = end, end + length
            end = middle + rest
            if start + offset != first or end > len(page):
                raise self._damaged(number)
            start += LEAF_ELEMENT.size
            yield flags == IS_BUCKET, page[first:middle], page[middle:end]

    def _table(self, page: bytes, number: int, element: struct.Struct) -> bytes:
        """The elements at the start of `page`, each of the layout `element`."""
        if len(page) < PAGE_HEADER.size:
            raise self._damaged(number)
        end = PAGE_HEADER.size + PAGE_HEADER.unpack_from(page)[2] * element.size
        # bbolt zeroes a page before filling it, so one without elements has no data.
        has_lost_count = end == PAGE_HEADER.size and any(page[end : end + element.size])
        if end > len(page) or has_lost_count:
            raise self._damaged(number)
        return page[PAGE_HEADER.size : end]

    def _page(self, number: int) -> tuple[int, bytes]:
        """Read page `number` with its overflow pages; return its type and its bytes."""
        self._pages_left -= 1
        if not 1 < number < self.pages or self._pages_left < 0:
            raise self._damaged(number)
        self._file.seek(number * self.page_bytes)
        page = self._file.read(self.page_bytes)
        if len(page) < self.page_bytes:
            raise BadBoltFile(f"the file is truncated: page {number} is missing")
        written, kind, _, more = PAGE_HEADER.unpack_from(page)
        self._pages_left -= more
        if written != number or number + more >= self.pages or self._pages_left < 0:
            raise self._damaged(number)
        if more * self.page_bytes >= MAX_BOLT_PAGE_BYTES:
            raise self._damaged(number)
        self.bytes_read += (more + 1) * self.page_bytes
        if more:
            page += self._file.read(more * self.page_bytes)
            if len(page) < (more + 1) * self.page_bytes:
                raise BadBoltFile(f"the file is truncated within page {number}")
        return kind, page

    def _damaged(self, number: int) -> BadBoltFile:
        return BadBoltFile(
            f"page {number}, at byte {number * self.page_bytes}, is damaged"
        )
