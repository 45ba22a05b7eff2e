"""
`KV/RangeStream` of etcd 3.7: a range in chunks, which merge to the response of `Range`.

Rules: all chunks are of one revision.  Only the last has `header`, `more` and `count`,
and it has the last key too, because Kubernetes stops reading once its page is full.
Only one chunk is in memory, whatever the size of the range.  A large chunk waits like
any large read (`kvdb.common.large_reads`).
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial
from typing import Any, Final

from attrs import frozen

from kvdb.api.etcd.calls import Caller, Responses, Services
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import RangeRequest, RangeResponse
from kvdb.api.etcd.paced import Messages, PacedCall
from kvdb.api.etcd.services.kv import KV, check_range, query_of
from kvdb.api.etcd.wire import first_field, kv_encoder
from kvdb.common.key_range import KeyRange
from kvdb.common.large_reads import SMALL_READ_BYTES
from kvdb.core.access.rights import reads
from kvdb.core.store.errors import Unavailable
from kvdb.core.store.ranges.range_view import RangeView

CHUNK_KEYS: Final = 256
"""The limit on the number of records in one response of `RangeStream`."""
CHUNK_RECORD_BYTES: Final = 64 << 10
"""
The limit on the bytes of records in one response of `RangeStream`, not counting the
response's last record.
"""

SLOW_SECONDS: Final = 5.0
"""
Seconds after which a `RangeStream` call counts as a slow reader.  Each such call keeps
an old revision of the store readable, so the member limits how many slow readers may do
that (see `RangeView.hold`).  The others continue for as long as their revision is not
compacted.
"""


@frozen(slots=True)
class RangeStream:
    """etcd's method `KV/RangeStream`, which sends a range of keys in chunks."""

    kv: KV

    def services(self) -> Services:
        """Return the handler of `RangeStream`, under the full name of the method."""
        return {"etcdserverpb.KV/RangeStream": self.range_stream}

    def range_stream(self, responses: Responses, caller: Caller) -> PacedCall:
        """
        Serve `RangeStream`: send a range's records as fast as the client reads them.
        """
        allow = partial(self._allow, caller)
        chunks = partial(self._chunks, caller.connection)
        return PacedCall(self.kv.backend, responses, allow, chunks, caller.connection)

    def _allow(self, caller: Caller, request: RangeRequest) -> Any:
        check_range(request)
        query, backend = query_of(request), self.kv.backend
        if query.is_sorted or query.has_filter:
            what = "custom sort orders" if query.is_sorted else "revision filters"
            raise EtcdError(Code.UNIMPLEMENTED, f"RangeStream does not support {what}")
        return backend.allow_bulk_read(
            caller, [reads(query.keys)], request.serializable
        )

    def _chunks(self, connection: Hashable, request: RangeRequest) -> Messages:
        query, backend = query_of(request), self.kv.backend
        store, encode = backend.database.store, kv_encoder(request.keys_only)
        last = RangeResponse(header=backend.header())
        view = store.open_range(self.kv.check_revision(request.revision))
        is_open = backend.turns.large_reads.is_open
        slow_at = backend.clock.seconds() + SLOW_SECONDS
        try:
            count = yield from view.count(query.keys)
            left = 0 if query.count_only else min(count, query.limit or count)
            last.count, last.more = count, not query.count_only and left < count
            rest: KeyRange | None = query.keys
            chunk, size = b"", 0  # the next chunk is expected to be like the last
            while left and rest is not None:
                if size > SMALL_READ_BYTES and not is_open(connection):
                    yield size
                    continue
                if not view.is_open:
                    view = store.open_range(view.revision)
                part = view.read(rest, min(left, CHUNK_KEYS), CHUNK_RECORD_BYTES)
                chunk = b"".join(part.serialize(encode))
                size, read, following = len(chunk), part.count, part.rest
                # Nothing that was read is kept while the stream waits: thousands may.
                del part
                if backend.clock.seconds() >= slow_at and not _try_to_hold(view):
                    view.close()
                if size > SMALL_READ_BYTES and not is_open(connection):
                    chunk = b""
                    continue
                left, rest = left - read, following
                if left and rest is not None:
                    # No variable may refer to a chunk that has been yielded.
                    chunks, chunk = [first_field(chunk) if chunk else None], b""
                    yield chunks.pop()
        finally:
            view.close()
        # Concatenated protobuf messages parse as one.
        chunks, chunk = [first_field(last.SerializeToString() + chunk)], b""
        yield chunks.pop()


def _try_to_hold(view: RangeView) -> bool:
    """Keep `view` open for a slow reader, and return False if there are too many."""
    try:
        view.hold()
    except Unavailable:
        return False
    return True
