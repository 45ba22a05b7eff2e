"""
Responses compressed with gzip, for clients that accept it.

Rules:

* Only complete bodies of at least `MIN_BYTES` are compressed.  Streams are not, since
  their events would wait for more, and the values of keys are sent as stored.
* One turn of the reactor compresses `SLICE_BYTES` at a time, while it has time left.
* At most `MAX_CONCURRENT_COMPRESSIONS` responses are being compressed; further ones are
  sent uncompressed.
"""

from __future__ import annotations

import zlib
from typing import Final

from attrs import define, evolve

from kvdb.api.http.responses import VARY, Response
from kvdb.common.lanes import Turns

MIN_BYTES: Final = 2048
"""The shortest response body that is compressed; shorter ones fit into two packets."""

SLICE_BYTES: Final = 16 << 10
"""Bytes of a response that are compressed in one step, in about a millisecond.
Between steps, compression pauses if the reactor should first run other work."""

MAX_CONCURRENT_COMPRESSIONS: Final = 16
"""How many responses are compressed at the same time; each takes 256 KiB for zlib."""


LEVEL: Final = 1
"""The zlib compression level, which is the fastest.  On lists of keys, the highest
level saves a tenth more and takes twice the time."""

_GZIP: Final = 16 + zlib.MAX_WBITS


def accepts_gzip(accept_encoding: str) -> bool:
    """Whether `Accept-Encoding` names gzip (RFC 9110, section 12.5.3)."""
    for item in accept_encoding.lower().split(","):
        name, _, weight = item.replace(" ", "").partition(";q=")
        if name == "gzip":
            return not weight or bool(weight.strip("0."))
    return False


@define(slots=True, eq=False)
class Compression:
    """
    Compresses responses with gzip, in small steps so that the reactor is not blocked.

    @ivar running: how many responses are being compressed.
    """

    turns: Turns
    running: int = 0

    def pays_for(self, response: object, accept_encoding: str) -> bool:
        """
        Whether to compress `response`: its body is long enough, the client accepts
        gzip, and fewer than `MAX_CONCURRENT_COMPRESSIONS` responses are being
        compressed.
        """
        return (
            isinstance(response, Response)
            and len(response.body) >= MIN_BYTES
            and self.running < MAX_CONCURRENT_COMPRESSIONS
            and accepts_gzip(accept_encoding)
        )

    async def compress(self, response: Response) -> Response:
        """Fire with a copy of `response` whose body is compressed with gzip."""
        self.running += 1
        try:
            packer = zlib.compressobj(LEVEL, wbits=_GZIP)
            parts = []
            for start in range(0, len(response.body), SLICE_BYTES):
                await self.turns.turn()
                parts.append(
                    packer.compress(response.body[start : start + SLICE_BYTES])
                )
            parts.append(packer.flush())
        finally:
            self.running -= 1
        headers = {**response.headers, b"content-encoding": b"gzip", b"vary": VARY}
        return evolve(response, body=b"".join(parts), headers=headers)
