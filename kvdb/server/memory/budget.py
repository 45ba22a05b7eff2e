"""
The table of a member's large buffers, caches and pools, and their sizes for `--memory`.

Each has one size for a member of `SMALL_MIB`, and its usual size from `AMPLE_MIB` on.
Between the two it grows in proportion.

Rules:

* A limit that was only detected shrinks no pool.  A full pool makes requests wait or
  fail, while a small cache or write buffer only makes them slower.
* No pool is smaller than the largest request, or than the largest response that it must
  hold whole.
* Nothing here counts what a member has allocated.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import frozen

from kvdb.api.etcd.transactions.txn_response import MAX_RESPONSE_BYTES
from kvdb.api.http.body_quota import MAX_BODIES_BYTES
from kvdb.api.http.unsent import MAX_UNSENT_BYTES
from kvdb.api.http2.engine import CONNECTION_WINDOW
from kvdb.api.http2.server import MAX_HELD_REQUEST_BYTES
from kvdb.api.queries.range_query import (
    MAX_ALL_SORTED_BYTES,
    MAX_SORTED_BYTES,
)
from kvdb.common.large_reads import MAX_HELD_BYTES, MAX_PERMITS, PERMIT_BYTES
from kvdb.core.node.large_revisions import MAX_CACHED_BYTES
from kvdb.core.node.settings import MAX_UNCOMMITTED_BYTES
from kvdb.core.node.writes.proposals import MAX_QUEUED_BYTES
from kvdb.core.store.engine.rocks import CACHE_BYTES, WRITE_BUFFER_BYTES
from kvdb.core.store.ranges.block_cache import MAX_HOT_BYTES

MIB: Final = 1 << 20

SMALL_MIB: Final = 256
"""The least memory within which a member is tested to stay, in MiB."""

AMPLE_MIB: Final = 1024
"""The memory from which buffers, caches and pools have their usual sizes, in MiB."""

WARNED_MIB: Final = 192
"""The memory below which a member warns that it may be killed, in MiB."""

_FIXED_MIB: Final = 96
"""About what the interpreter, its libraries and the small buffers take, in MiB."""

_LEAST_CACHE_BYTES: Final = 2 * MIB


@frozen(slots=True)
class Part:
    """
    One buffer, cache or pool of a member.

    @ivar what: its name in the manual.
    @ivar small, usual: its size in bytes at `SMALL_MIB` and at `AMPLE_MIB`.
    @ivar is_pool: whether requests wait or fail while it is full.
    """

    what: str
    small: int
    usual: int
    is_pool: bool = False


WRITE_BUFFER: Final = Part(
    "each of the engine's up to three write buffers", 12 * MIB, WRITE_BUFFER_BYTES
)
# The kernel caches the engine's files too, so this cache only saves decompressing.
ENGINE_CACHE: Final = Part("the engine's cache of blocks", 8 * MIB, CACHE_BYTES)
# This one gets the most, because a page of a range is several times cheaper from it.
RANGE_CACHE: Final = Part("the cache of ranges", 40 * MIB, MAX_HOT_BYTES)
REVISION_CACHE: Final = Part(
    "the cache of large revisions for watches", 4 * MIB, MAX_CACHED_BYTES
)
BODIES: Final = Part("long request bodies", 8 * MIB, MAX_BODIES_BYTES, is_pool=True)
HTTP2_REQUESTS: Final = Part(
    "buffered HTTP/2 requests", CONNECTION_WINDOW, MAX_HELD_REQUEST_BYTES, is_pool=True
)
QUEUED_WRITES: Final = Part(
    "writes that wait for a leader", 16 * MIB, MAX_QUEUED_BYTES, is_pool=True
)
UNCOMMITTED: Final = Part(
    "entries that are not applied yet", 24 * MIB, MAX_UNCOMMITTED_BYTES, is_pool=True
)
RANGES: Final = Part(
    "large reads in progress",
    8 * PERMIT_BYTES,
    MAX_PERMITS * PERMIT_BYTES,
    is_pool=True,
)
SORTING: Final = Part(
    "sorted ranges", MAX_SORTED_BYTES, MAX_ALL_SORTED_BYTES, is_pool=True
)
# A transaction's last read may take its response to twice the limit.
RESPONSES: Final = Part(
    "large responses", 2 * MAX_RESPONSE_BYTES, MAX_HELD_BYTES, is_pool=True
)
UNSENT: Final = Part(
    "other responses that are unread, for connections and for streams each",
    16 * MIB,
    MAX_UNSENT_BYTES,
    is_pool=True,
)

PARTS: Final = (
    *(WRITE_BUFFER, ENGINE_CACHE, RANGE_CACHE, REVISION_CACHE),
    *(BODIES, HTTP2_REQUESTS, QUEUED_WRITES, UNCOMMITTED),
    *(RANGES, SORTING, RESPONSES, UNSENT),
)
"""All parts, in the order of the manual's table."""

OPTION: Final = "--memory"
"""The source of a budget that the operator has set."""

MACHINE: Final = "the machine"
"""The source of a budget that is the machine's whole memory."""


@frozen(slots=True)
class MemoryBudget:
    """
    The memory that a member may take.

    @ivar mib: the figure in MiB; None if there is no limit.
    @ivar source: where the figure comes from: `OPTION`, `MACHINE`, or the path of a
        cgroup's file.
    @ivar largest_request: the bytes of the largest request that the options allow, in
        its longest encoding.
    @ivar excessive_mib: the figure of `--memory`, if `mib` is a lower limit that was
        detected; otherwise None.
    """

    mib: int | None = None
    source: str | None = None
    largest_request: int = 0
    excessive_mib: int | None = None

    def size_of(self, part: Part) -> int:
        """Return the bytes that `part` may take."""
        # Pools follow only the option.
        mib = self.excessive_mib if part.is_pool and self.source != OPTION else self.mib
        if mib is None or mib >= AMPLE_MIB:
            return part.usual
        if mib < SMALL_MIB and not part.is_pool:
            share = (mib - _FIXED_MIB) / (SMALL_MIB - _FIXED_MIB)
            return max(_LEAST_CACHE_BYTES, int(share * part.small))
        share = max(0, mib - SMALL_MIB) / (AMPLE_MIB - SMALL_MIB)
        size = part.small + int(share * (part.usual - part.small))
        # Twice, because a value that is read back over HTTP/2 gets half of `UNSENT`.
        least = min(2 * self.largest_request, part.usual) if part.is_pool else 0
        return max(size, least)

    def summary(self) -> str:
        """Say for the log what the figure is, and where it comes from."""
        sized = "caches, buffers and pools" if self.source == OPTION else "caches"
        return f"sizing {sized} for {self.mib} MiB of memory, from {self.source}"

    def warnings(self) -> Iterator[str]:
        """
        Yield a warning if the figure is too small for a busy member, or too large.
        """
        if self.excessive_mib is not None:
            yield (
                f"--memory {self.excessive_mib} is in MiB, and exceeds the {self.mib}"
                f" MiB that this member has ({self.source}), for which its caches are"
                f" sized: give at most {self.mib}, or leave the option out"
            )
        if self.mib is not None and self.mib < WARNED_MIB:
            yield (
                f"this member has only {self.mib} MiB of memory ({self.source}), which"
                f" it may exceed under load: allow it {SMALL_MIB} MiB"
            )


UNLIMITED: Final = MemoryBudget()
"""The budget with which everything has its usual size."""
