"""
Decides whether a client asks an endpoint for compressed responses.

Compression saves time only on a link that is slower than gzip.  The address does not
reveal that, since a tunnel also ends on loopback, so long responses are timed.
"""

from __future__ import annotations

from typing import Final

MIN_TIMED_BYTES: Final = 64 << 10
"""The shortest response that shows a link's speed.  Shorter ones come in one burst."""

FAST_BYTES_PER_SECOND: Final = 10 << 20
"""The speed of a link from which a client stops asking for compressed responses."""


class LinkSpeed:
    """
    What a client knows about the speed of its link to one host.

    @ivar is_fast: whether the last long response arrived too fast for compression to
        pay.  Before the first one, only loopback counts as fast.
    """

    def __init__(self, host: str) -> None:
        self.is_fast = host in ("localhost", "::1") or host.startswith("127.")

    def record(self, size: int, seconds: float) -> None:
        """Note that a response of `size` bytes took `seconds` from its first byte."""
        if size >= MIN_TIMED_BYTES:
            self.is_fast = size >= seconds * FAST_BYTES_PER_SECOND
