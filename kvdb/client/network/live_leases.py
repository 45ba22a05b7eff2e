"""
Which leases a client may still have to renew.  Once it has ended the last of them, its
other calls get the connections that `kvdb.client.network.pool` has reserved.
"""

from __future__ import annotations

from typing import Final

from kvdb.client.network.exchange import IDLE_SECONDS

MAX_LIVE_LEASES: Final = 1024
"""The most leases that a client remembers.  It forgets those used longest ago."""


class LiveLeases:
    """
    The leases that a client has created or renewed, and not ended.  One that was last
    used `IDLE_SECONDS` ago does not count, because its connection has expired.  Any
    thread may use this.
    """

    def __init__(self) -> None:
        self._used: dict[str, float] = {}

    def note(self, lease: str, now: float) -> None:
        """Record that `lease` is being created or renewed."""
        self._used.pop(lease, None)
        self._used[lease] = now
        for old, used in self._used.copy().items():
            if now - used <= IDLE_SECONDS and len(self._used) <= MAX_LIVE_LEASES:
                break
            self._used.pop(old, None)

    def forget(self, lease: str, now: float) -> bool:
        """Record the end of `lease`, and return whether no other lease is live."""
        self._used.pop(lease, None)
        return all(now - used > IDLE_SECONDS for used in self._used.copy().values())
