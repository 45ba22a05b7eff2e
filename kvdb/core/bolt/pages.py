"""
The pages of a file of bbolt, format version 2.

::

    page      number (8), kind (2), elements (2), further pages that it covers (4),
              elements, data
    leaf      element: 1 if it is a bucket (4), offset of the key from here (4),
              length of the key (4), length of the value (4)
    branch    element: offset of the key from here (4), length of the key (4),
              page (8); the key is the first one in that page
    bucket    the value of such an element: page of its root (8), a counter (8);
              if the root is 0, the root itself follows
    meta      magic (4), version (4), page size (4), flags (4), the bucket of buckets
              (16), page of the free list (8), pages in the file (8), transaction (8),
              FNV-1a of these 56 bytes (8)

Numbers are little-endian.  Pages 0 and 1 are meta pages, of which the one with the
later transaction is valid.  Source: https://github.com/etcd-io/bbolt (page.go, db.go).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final

BOLT_MAGIC: Final = 0xED0CDAED
BOLT_VERSION: Final = 2

PAGE_BYTES: Final = 4096
"""
The page size of the bbolt files that kvdb writes.  A file that is read states its own
page size.
"""

PAGE_HEADER: Final = struct.Struct("<QHHI")
LEAF_ELEMENT: Final = struct.Struct("<IIII")
BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
BUCKET: Final = struct.Struct("<QQ")
META: Final = struct.Struct("<IIIIQQQQQ")
CHECKSUM: Final = struct.Struct("<Q")

IS_BUCKET: Final = 1

_NO_FREE_LIST: Final = 2**64 - 1
"""Tells bbolt that the pages outside all trees are free, as etcd's own files do."""

_FNV_START: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3


class Kind(IntEnum):
    """The type of a bbolt page, as stored in its header."""

    BRANCH = 1
    LEAF = 2
    META = 4
    FREE_LIST = 16


def checksum(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash of `data`, bbolt's checksum of a meta page."""
    value = _FNV_START
    for byte in data:
        value = ((value ^ byte) * _FNV_PRIME) & 0xFFFFFFFFFFFFFFFF
    return value


def begins_bolt_file(data: bytes) -> bool:
    """Whether `data`, the beginning of a file, has the magic number of bbolt."""
    return data[PAGE_HEADER.size :].startswith(BOLT_MAGIC.to_bytes(4, "little"))


def meta_page(number: int, root: int, pages: int) -> bytes:
    """
    Encode one of the two meta pages of a bbolt file, whose `number` is 0 or 1.

    @param root: the page of the bucket of buckets.
    @param pages: the number of pages in the file.
    """
    data = META.pack(
        *(BOLT_MAGIC, BOLT_VERSION, PAGE_BYTES, 0),
        *(root, 0, _NO_FREE_LIST, pages, 1 - number),
    )
    page = (
        PAGE_HEADER.pack(number, Kind.META, 0, 0) + data + CHECKSUM.pack(checksum(data))
    )
    return page.ljust(PAGE_BYTES, b"\0")


def leaf_page(
    number: int, pairs: Sequence[tuple[bytes, bytes]], are_buckets: bool = False
) -> bytes:
    """
    Encode a bbolt leaf with the keys and values `pairs`.  The leaf starts at page
    `number`, and covers as many pages as it needs.
    """
    flags = IS_BUCKET if are_buckets else 0
    offset = len(pairs) * LEAF_ELEMENT.size
    elements, data = [], []
    for key, value in pairs:
        elements.append(LEAF_ELEMENT.pack(flags, offset, len(key), len(value)))
        data += [key, value]
        offset += len(key) + len(value) - LEAF_ELEMENT.size
    return _page(number, Kind.LEAF, elements, data)


def branch_page(number: int, children: Sequence[tuple[bytes, int]]) -> bytes:
    """
    Encode a bbolt branch page from the first key and the page number of each child.
    """
    offset = len(children) * BRANCH_ELEMENT.size
    elements, data = [], []
    for key, page in children:
        elements.append(BRANCH_ELEMENT.pack(offset, len(key), page))
        data.append(key)
        offset += len(key) - BRANCH_ELEMENT.size
    return _page(number, Kind.BRANCH, elements, data)


def pages_for(length: int) -> int:
    """Return how many pages of a bbolt file are needed to hold `length` bytes."""
    return -(-length // PAGE_BYTES)


def _page(number: int, kind: Kind, elements: list[bytes], data: list[bytes]) -> bytes:
    body = b"".join(elements + data)
    pages = pages_for(PAGE_HEADER.size + len(body))
    header = PAGE_HEADER.pack(number, kind, len(elements), pages - 1)
    return (header + body).ljust(pages * PAGE_BYTES, b"\0")
