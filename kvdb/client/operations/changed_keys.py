"""Asks the history which keys have changed between two revisions."""

from __future__ import annotations

import math
from typing import Final

from kvdb.client.watch import Watch

MAX_SECONDS: Final = 3.0
"""Seconds after which the search gives up, as behind a proxy that holds events back."""

_PROOF_SECONDS: Final = 1.0  # asks for confirmations as often as members offer them


async def changed_keys(watch: Watch, until: int, most: int) -> set[bytes] | None:
    """
    Return the keys that a new `watch` reports up to the revision `until`, and perhaps
    some that changed later.  Return None if that takes more than `most` changes, or
    too long.  The watch is closed afterwards.

    @param until: a revision that the cluster had reached before this call.
    @raise ClientError: the watch has failed.
    """
    # If `until` has changed none of the watched keys, no event marks the end.  The
    # first confirmation does, since it follows a read barrier that began after `until`.
    proof = watch._ask_for_proof(_PROOF_SECONDS)
    keys: set[bytes] = set()
    deadline = watch._clock() + MAX_SECONDS
    try:
        while (watch.revision or 0) < until and proof.complete_at == -math.inf:
            seconds = deadline - watch._clock()
            if seconds <= 0 or not watch._is_open:
                return None
            await watch._advance(seconds)
            while events := watch._take(whole_revision=True):
                most -= len(events)
                keys.update(event.key for event in events)
            # One revision may have deleted millions of keys, so its end is not awaited.
            if len(watch._partial) > most:
                return None
        return keys
    finally:
        await watch.close()
