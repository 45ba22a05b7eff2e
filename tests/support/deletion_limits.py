"""Lowers the limits on deletions, so that a test exceeds them with a few keys."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvdb.api.queries import deletion
from kvdb.core.store import transactor


def limit_deletions(
    patch: Callable[[Any, str, int], object], keys: int, keys_in_part: int = 0
) -> None:
    """
    Let one revision delete at most `keys` keys, whichever releases the members run.

    @param patch: `monkeypatch.setattr`, or the method `patch` of a `TestCase`.
    @param keys_in_part: the most keys in one part of a range; by default, `keys`.
    """
    patch(transactor, "MAX_CHANGED_KEYS", keys)
    patch(transactor, "MAX_DELETED_KEYS", keys)
    patch(deletion, "KEYS_IN_PART", keys_in_part or keys)
    patch(deletion, "KEYS_IN_LARGE_PART", keys_in_part or keys)
