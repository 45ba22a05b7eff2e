"""The page of bbolt that only the snapshots of 0.3.0 had."""

from __future__ import annotations

from kvdb.bolt.pages import PAGE_BYTES, PAGE_HEADER, Kind


def free_list_page(number: int) -> bytes:
    """Encode the bbolt page `number` as an empty list of free pages."""
    return PAGE_HEADER.pack(number, Kind.FREE_LIST, 0, 0).ljust(PAGE_BYTES, b"\0")
