"""
Lists, counts and deletions of keys by prefix, and lists folded at a delimiter.

Rules: a page shows one revision.  The number of its keys, its bytes, and the bytes read
for it in one turn are bounded, so that no prefix, however large, can block the member
or exhaust its memory.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import field, frozen

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, json_response
from kvdb.api.queries.deletion import DeletionRefused, delete_range
from kvdb.api.queries.folded_keys import FoldedPrefix, count_folded, scan_folded
from kvdb.api.queries.range_query import count_keys, last_keys
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers.leases import seconds_left
from kvdb.api.rest.json_bodies import encoded_record
from kvdb.api.rest.parsing import (
    consistency_of,
    flag_of,
    idempotency_key_of,
    number_of,
    parameter_of,
    revision_of,
)
from kvdb.api.rest.refusals import refused
from kvdb.common.json_fields import text_field
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.common.large_reads import SMALL_READ_BYTES, Slot
from kvdb.common.names.errors import ErrorName
from kvdb.common.tasks import wait_for
from kvdb.core.store.codecs.record_codec import RECORD, decode_record
from kvdb.core.store.commands import Record
from kvdb.core.store.ranges.range_part import PART_KEYS, RangePart, Reader, parts_of
from kvdb.core.store.ranges.range_view import RangeView

MAX_KEYS: Final = 1000
"""The most keys that one page of a list response has."""

DEFAULT_KEYS: Final = 100

MAX_PAGE_BYTES: Final = 1 << 20
"""The most bytes of keys and values on one page of a list.  A first key that exceeds
the limit is returned alone."""

MAX_READ_BYTES: Final = 4 << 20
"""The most bytes that are read from the store for one page of a list of keys with the
query parameter `keys_only` or `delimiter`.  Such a page omits values, but the store
still reads them."""

_PART_BYTES: Final = 128 << 10
"""The bytes of keys and records that a list reads at once.  The last part may be read
beyond the end of the page, so parts are much smaller than a page."""

_ENCODED_SLICE_BYTES: Final = 32 << 10
"""The bytes of JSON after which the encoding of a page may pause."""

_PAGE_PARAMETERS: Final = ("start", "limit", "keys_only", "reverse", "delimiter")
"""The query parameters of `GET /_/kv` that shape a page of keys, and so cannot be
combined with `count_only`, which returns only the number of keys."""


@frozen(slots=True)
class _Page:
    """
    One page of a list of keys, before it is encoded as JSON.

    @ivar next: the first key of the next page; None if this is the last page.
    @ivar prefixes: if the request has a delimiter, the common prefixes that stand for
        the keys which contain it, as directories stand for their files; otherwise None.
    """

    entries: Sequence[tuple[bytes, Record]] = field(repr=False)
    next: bytes | None
    prefixes: Sequence[FoldedPrefix] | None = None


async def get(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/kv`: return a page of the keys with a prefix, or their number."""
    args = request.args
    known = ("prefix", "consistency", "revision", "count_only", *_PAGE_PARAMETERS)
    check_query(args, known)
    linearizable = consistency_of(args)
    prefix = parameter_of(args, "prefix", context.settings.max_key_bytes) or b""
    # One more than a key: the key after the longest one is that plus a byte.
    start = parameter_of(args, "start", context.settings.max_key_bytes + 1)
    limit = number_of(args, "limit", 1, MAX_KEYS) or DEFAULT_KEYS
    keys_only, reverse = flag_of(args, "keys_only"), flag_of(args, "reverse")
    revision = revision_of(args)
    count_only = flag_of(args, "count_only")
    if count_only and any(name.encode() in args for name in _PAGE_PARAMETERS):
        raise Problem(400, f"count_only excludes {', '.join(_PAGE_PARAMETERS)}")
    delimiter = parameter_of(args, "delimiter", context.settings.max_key_bytes)
    if delimiter == b"":
        raise Problem(400, "the delimiter is empty")
    if delimiter and reverse:
        raise Problem(400, "delimiter and reverse cannot be combined")
    if linearizable:
        await context.barrier(request)
    # A barrier may release many reads in one turn.
    await context.wait(request, context.turns.turn())
    wanted = _range_of(prefix, start, reverse)

    async def read(slot: Slot) -> Response:
        if revision is None and not (count_only or reverse or delimiter):
            current = context.database.store.revision
            page = await _read_current(context, wanted, limit, keys_only, slot)
            return await _page_response(context, current, page, keys_only)
        view = _open(context, revision)
        try:
            if count_only:
                count = await count_keys(view, wanted, context.turns)
                return json_response(200, {"revision": view.revision, "count": count})
            if delimiter:
                folding = len(prefix), delimiter
                page = await _read_folded(
                    context, view, wanted, folding, limit, keys_only, slot
                )
            else:
                read_end = _read_last if reverse else _read_first
                page = await read_end(context, view, wanted, limit, keys_only, slot)
        finally:
            view.close()
        return await _page_response(context, view.revision, page, keys_only)

    return await context.read_large(request, read)


def expected_bytes(size: int, count: int, limit: int) -> int:
    """Estimate a page of `limit` items, whose first `count` have `size` bytes."""
    return min(size * limit // max(count, 1), MAX_PAGE_BYTES)


def _open(context: Context, revision: int | None) -> RangeView:
    try:
        return context.database.store.open_range(revision)
    except ValueError as error:
        raise Problem(400, str(error), reason=ErrorName.FUTURE_REVISION) from error


def _records(
    read: Reader, wanted: KeyRange, limit: int = 0
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the keys in the range `wanted` with their records, a part at a time."""
    return map(RangePart.found, parts_of(read, wanted, limit, _PART_BYTES))


async def _read_current(
    context: Context, wanted: KeyRange, limit: int, keys_only: bool, slot: Slot
) -> _Page:
    """
    Read a page of the first keys in the range `wanted`, as they are now.  A long read
    pauses so that the reactor can run other work.
    """
    store = context.database.store
    most = MAX_READ_BYTES if keys_only else MAX_PAGE_BYTES
    header = RECORD.size
    kept = slice(header if keys_only else None)
    page: list[tuple[bytes, Record]] = []
    size = kept_size = 0
    following = None
    view: RangeView | None = None
    try:
        while True:
            missing = min(limit + 1 - len(page), PART_KEYS)
            part = (view or store).read(wanted, missing, _PART_BYTES)
            for key, raw in part.found():
                size += len(key) + len(raw) - header
                if len(page) == limit or (page and size > most):
                    following = key
                    break
                page.append((key, decode_record(raw[kept])))
                kept_size = kept_size + len(key) if keys_only else size
            slot.require(kept_size, expected_bytes(kept_size, len(page), limit))
            if following is not None or part.rest is None:
                return _Page(page, following)
            wanted = part.rest
            del part  # thousands of lists may be waiting for a turn
            if context.turns.is_over():
                # A view keeps the page at one revision while writes are applied.  For
                # speed, a list that never pauses opens none.
                view = view or store.open_range()
                await context.turns.turn()
    finally:
        if view is not None:
            view.close()


async def _read_first(
    context: Context,
    view: RangeView,
    wanted: KeyRange,
    limit: int,
    keys_only: bool,
    slot: Slot,
) -> _Page:
    """
    Read a page of the first keys in the range `wanted` from `view`, the store as of one
    revision.  A long read pauses so that the reactor can run other work.
    """
    page: list[tuple[bytes, Record]] = []
    size = 0
    for found in _records(view.read, wanted, limit + 1):
        for key, raw in found:
            kept = raw[: RECORD.size] if keys_only else raw
            size += len(key) + len(kept)
            if len(page) == limit or (page and size > MAX_PAGE_BYTES):
                return _Page(page, key)
            page.append((key, decode_record(kept)))
            if size > SMALL_READ_BYTES and not slot.is_taken:
                slot.require(size, expected_bytes(size, len(page), limit))
        if context.turns.is_over():
            await context.turns.turn()
    return _Page(page, None)


async def _read_last(
    context: Context,
    view: RangeView,
    wanted: KeyRange,
    limit: int,
    keys_only: bool,
    slot: Slot,
) -> _Page:
    """
    Read a page of the last keys in the range `wanted`, in descending order, from
    `view`, the store as of one revision.  `view` only reads forwards, so the read
    starts a little before the page.  A long read pauses so that the reactor can run
    other work.
    """
    page: deque[tuple[bytes, bytes]] = deque()
    size = 0
    following = None
    end = await last_keys(view, wanted, limit + 1, context.turns)
    for part in _records(view.read, end):
        for key, raw in part:
            kept = raw[: RECORD.size] if keys_only else raw
            page.append((key, kept))
            size += len(key) + len(kept)
            while len(page) > limit or (len(page) > 1 and size > MAX_PAGE_BYTES):
                following, dropped = page.popleft()
                size -= len(following) + len(dropped)
        slot.require(size, expected_bytes(size, len(page), limit))
        if context.turns.is_over():
            await context.turns.turn()
    found = [(key, decode_record(kept)) for key, kept in reversed(page)]
    return _Page(found, following)


async def _read_folded(
    context: Context,
    view: RangeView,
    wanted: KeyRange,
    folding: tuple[int, bytes],
    limit: int,
    keys_only: bool,
    slot: Slot,
) -> _Page:
    """
    Read a page in which keys that contain a delimiter are grouped by their prefix up to
    that delimiter, like files into directories.  `view` is the store as of one
    revision.  A long read pauses so that the reactor can run other work.

    @param folding: the length of the requested prefix, after which the delimiter is
        searched, and the delimiter.
    """
    page: list[tuple[bytes, Record]] = []
    prefixes: list[bytes] = []
    size = read = 0
    following = None
    for prefix, key, raw in scan_folded(view, wanted, *folding):
        if not raw:
            if context.turns.is_over():
                await context.turns.turn()
            continue
        kept = raw[: RECORD.size] if keys_only or prefix else raw
        size += len(key) + len(kept)
        read += len(key) + len(raw)
        count = len(page) + len(prefixes)
        is_full = size > MAX_PAGE_BYTES or read > MAX_READ_BYTES
        if count == limit or (count and is_full):
            following = prefix or key
            break
        if prefix:
            prefixes.append(prefix)
        else:
            page.append((key, decode_record(kept)))
        slot.require(size, expected_bytes(size, count + 1, limit))
        if context.turns.is_over():
            await context.turns.turn()
    counted = await count_folded(view, prefixes, context.turns)
    return _Page(page, following, counted)


async def delete(context: Context, request: ApiRequest) -> Response:
    """`DELETE /_/kv?prefix=...`: delete all keys with a prefix."""
    check_query(request.args, ("prefix",))
    prefix = parameter_of(request.args, "prefix", context.settings.max_key_bytes)
    if not prefix:  # an empty one is too often a variable that was not set
        raise Problem(
            400,
            "the prefix of the keys to delete is required",
            "/ deletes all keys that begin with a slash.",
        )
    token = idempotency_key_of(request.header("idempotency-key"))
    try:
        deletion = await wait_for(
            delete_range(
                context.database,
                with_prefix(prefix),
                context.turns,
                token,
                context.deletions,
            )
        )
    except DeletionRefused as error:
        raise refused(error.outcome) from error
    fields = {"revision": deletion.revision, "deleted": deletion.deleted}
    return json_response(200, fields)


def _range_of(prefix: bytes, start: bytes | None, reverse: bool) -> KeyRange:
    """
    Return the range of keys that have `prefix` and are at or after `start`, or at or
    before `start` if `reverse` is true.
    """
    whole = with_prefix(prefix)
    if start is None:
        return whole
    if not reverse:
        return KeyRange(max(prefix, start), whole.high)
    end = start + b"\0"
    high = end if whole.high is None else min(end, whole.high)
    return KeyRange(prefix, max(prefix, high))


async def _page_response(
    context: Context, revision: int, page: _Page, keys_only: bool
) -> Response:
    """Encode a page as JSON.  A long one pauses so that other work can run."""
    keys = []
    size = 0
    for key, record in page.entries:
        if size >= _ENCODED_SLICE_BYTES:
            size = 0
            await context.turns.turn()
        left = seconds_left(context, record.lease) if record.lease else None
        encoded = encoded_record(key, record, keys_only, left)
        keys.append(encoded)
        size += len(encoded)
    fields: dict[str, Any] = {}
    if page.prefixes is not None:
        fields["prefixes"] = [
            {
                **text_field("prefix", one.prefix),
                "count": one.count,
                # Clients of releases that stopped counting at a limit read this field.
                "more": False,
            }
            for one in page.prefixes
        ]
    fields |= {"next": None} if page.next is None else text_field("next", page.next)
    response = json_response(200, fields, context.fingerprint_header())
    response.body = b'{"revision": %d, "keys": [%b], %b' % (
        revision,
        b", ".join(keys),
        response.body.removeprefix(b"{"),
    )
    return response
