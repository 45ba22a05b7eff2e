"""
The words for the progress of a snapshot, which members and `kvdbctl` share.

Rules: the text has no percentage, because nobody knows a snapshot's size in advance.  A
store is compressed and has obsolete records, and a snapshot is not and has none.
"""

from __future__ import annotations

from typing import Final

PROGRESS_SECONDS: Final = 10
"""Seconds between two lines about the progress of a snapshot, in a log or on stderr."""


def progress_text(so_far: int, leader_store_bytes: int | None) -> str:
    """
    Describe a snapshot of which `so_far` bytes were transferred, in words that can
    follow "member 4 is".

    @param leader_store_bytes: the size of the leader's store; 0 or None if unknown.
    """
    text = f"receiving a snapshot: {so_far >> 20} MiB so far"
    if not leader_store_bytes:
        return text
    return f"{text} (store: {leader_store_bytes >> 20} MiB compressed)"
