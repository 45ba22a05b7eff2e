"""
Timestamps in entries and backups.

Rule: any clock's time can be encoded.  The time of a write is informational; no write
depends on it.
"""

from __future__ import annotations

from typing import Final

MAX_TIME_MS: Final = 253_402_300_799_999
"""The end of the year 9999, in milliseconds since 1970: the latest time that common
date formats can express."""


def time_ms_of(seconds: float) -> int:
    """
    A clock's time in milliseconds since 1970.  Times before 1970 and NaN count as 1970,
    and times after the year 9999 as its end.
    """
    if seconds * 1000 >= MAX_TIME_MS:
        return MAX_TIME_MS
    return int(seconds * 1000) if seconds > 0 else 0
