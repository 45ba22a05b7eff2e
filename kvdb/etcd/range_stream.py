"""
`KV/RangeStream` of etcd 3.7: a range in chunks, which merge to the response of `Range`.

Rules: all chunks are of one revision; only the last has `header`, `more` and `count`;
only one chunk is in memory, whatever the size of the range.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Any, Final

from attrs import frozen

from kvdb.access.rights import reads
from kvdb.etcd.calls import Caller, Responses, Services
from kvdb.etcd.errors import Code, EtcdError
from kvdb.etcd.kv import KV, check_range, query_of
from kvdb.etcd.messages import RangeRequest, RangeResponse, RangeStreamResponse
from kvdb.etcd.paced import Messages, PacedCall
from kvdb.etcd.wire import encode_kvs, first_field
from kvdb.queries.range_query import next_slice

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
that (see `RangeView.hold`).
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
        return PacedCall(self.kv.backend, responses, allow, self._chunks)

    def _allow(self, caller: Caller, request: RangeRequest) -> Any:
        check_range(request)
        query, backend = query_of(request), self.kv.backend
        is_sorted = query.order is not None or query.descending
        if is_sorted or query.has_filter:
            what = "custom sort orders" if is_sorted else "revision filters"
            raise EtcdError(Code.UNIMPLEMENTED, f"RangeStream does not support {what}")
        if request.serializable:
            return backend.allow_stale(caller, [reads(query.keys)])
        return backend.linearize(caller, [reads(query.keys)])

    def _chunks(self, request: RangeRequest) -> Messages:
        query, backend = query_of(request), self.kv.backend
        revision = self.kv.check_revision(request.revision)
        last = RangeResponse(header=backend.header())
        with closing(backend.database.store.open_range(revision)) as view:
            scan = view.scan(query.keys)
            slow_at = backend.clock.seconds() + SLOW_SECONDS
            while found := next_slice(scan, CHUNK_KEYS, CHUNK_RECORD_BYTES):
                wanted = query.limit - last.count if query.limit else len(found)
                last.count += len(found)
                chunk = None
                if wanted > 0 and not query.count_only:
                    if backend.clock.seconds() >= slow_at:
                        view.hold()
                    chunk = first_field(encode_kvs(found[:wanted], request.keys_only))
                # Free the records before yielding: thousands of streams may be waiting
                # for a turn, and each would keep its slice in memory.
                del found
                yield chunk
        last.more = not query.count_only and 0 < query.limit < last.count
        yield RangeStreamResponse(range_response=last)
