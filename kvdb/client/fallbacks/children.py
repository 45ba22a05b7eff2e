"""
Lists all keys with a prefix in place of its oldest or newest children, which members of
release 0.7.0 and earlier cannot select.

Rule: a list is no part of a transaction's command in the log.  So a retry with another
list and the same idempotency key is the same write, even after an attempt in doubt.
"""

from __future__ import annotations

import json
import math
from typing import Any, Final

from kvdb.client.fallbacks.compound import FALLBACK_SECONDS
from kvdb.client.network.exchange import HTTPRequest
from kvdb.client.txn import body_of

MAX_LISTED_KEYS: Final = 1000
"""The highest limit of a list in a transaction."""


class ChildrenSupport:
    """Remembers for a while that a client's cluster has refused a list of children."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._missing_until = -math.inf

    @property
    def is_missing(self) -> bool:
        """Whether such a list was refused lately."""
        return bool(self._clock.seconds() < self._missing_until)

    def note_refusal(self) -> None:
        """Do without lists of children for `FALLBACK_SECONDS`."""
        self._missing_until = self._clock.seconds() + FALLBACK_SECONDS


def with_whole_list(request: HTTPRequest) -> HTTPRequest:
    """Return a transaction whose last operation, a list of children, lists all keys."""
    document = json.loads(request.body)
    listing = document["then"][-1]
    del listing["children"]
    listing.pop("max_create_revision", None)
    listing["limit"] = MAX_LISTED_KEYS
    return request._replace(body=body_of(document))
