"""
`etcdserverpb.Watch`: many watches on one stream.

Events are encoded once for all watches that get the same ones, with the header of the
response; only the id of the watch is added for each.

Rules:

* A watch is announced before its events, and all events of a revision are in one
  response, or in fragments if the client accepts them.
* A large revision is sent in pieces, as the client reads it.  Meanwhile nothing else is
  sent on its stream, not even between fragments, which clients join as they arrive.
* Past revisions that are read in one turn are sent together: clients expect to receive
  a short history in one response.
* While a client does not read, each watch pauses when it has an event to send, and
  later continues from the history.
* A progress response is sent only when all watches of the stream have received all
  events up to its revision, and no watch starts later.  Clients resume their watches
  from that revision, and would otherwise miss events or get unwanted ones.
* Requests take effect in the order in which they arrived.
* A watch beyond a limit is refused, and the other watches of its stream continue.
* An outage ends no stream, because many clients do not watch again (but see
  `kvdb.api.etcd.required_leader`).  A watch that is created during one begins at this
  member's revision, like a stale read.
* If this member cannot follow the cluster, the stream ends with an error after which
  clients watch another member.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from attrs import Factory, define, field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from kvdb.api.activity.action import Result
from kvdb.api.etcd import errors
from kvdb.api.etcd.actions import result_of
from kvdb.api.etcd.backend import Backend, range_of
from kvdb.api.etcd.calls import (
    Caller,
    Responses,
    Services,
    response_of,
)
from kvdb.api.etcd.errors import EtcdError, error_of
from kvdb.api.etcd.messages import WatchCreateRequest, WatchRequest, WatchResponse
from kvdb.api.etcd.wire import encode_change
from kvdb.api.http.streaming import PIECE_BYTES
from kvdb.common.key_range import KeyRange
from kvdb.common.tasks import detach, start
from kvdb.core.access.rights import Need, reads
from kvdb.core.database import (
    Change,
    CompactedRevision,
    DatabaseError,
    NoLeader,
    Revoked,
    Selection,
    SlicedChanges,
    TimedOut,
)
from kvdb.core.database import Watch as DatabaseWatch
from kvdb.core.health import Ability
from kvdb.core.telemetry.limits import Limit, LimitHits

FRAGMENT_BYTES: Final = 3 << 19
"""
Bytes of events after which a watch response is split, if the client accepts fragments.
Events that a watch reads from the history are also sent as soon as this many bytes have
been collected.
"""

MAX_STREAM_WATCHES: Final = 10_000
"""The limit on the number of watches on one stream."""

MAX_QUEUED_REQUESTS: Final = 20_000
"""
The limit on the requests of one watch stream that wait for a read barrier, or behind a
request that does.  A request beyond the limit ends the stream, because responses are
sent in order, so even its refusal would have to be queued.
"""

RETRY_SECONDS: Final = 0.1
"""
Seconds that a new watch waits before it repeats a read barrier that has timed out or
found no leader.
"""

PROGRESS_POLL_SECONDS: Final = 0.05
"""Seconds between checks whether a requested progress response can be sent."""

NO_ID: Final = -1
"""
The `watch_id` of responses that belong to no watch: refusals, and the progress of a
whole stream.
"""

_CREATED: Final = WatchResponse(created=True).SerializeToString()

EventOptions = tuple[bool, bool, bool]
"""
Whether a watch gets puts, whether it gets deletions, and whether its events include the
previous records.
"""


def keys_of(request: WatchCreateRequest) -> KeyRange:
    """Return the range of keys that a watch requests; an empty key means the lowest."""
    return range_of(request.key or b"\0", request.range_end)


def encode_events(changes: Sequence[Change], kept: EventOptions) -> list[bytes]:
    """
    Serialize each of the `changes` that the options `kept` select as a `WatchResponse`
    with that one event.
    """
    puts, deletions, previous = kept
    return [
        encode_change(change, previous)
        for change in changes
        if (deletions if change.record is None else puts)
    ]


@frozen(slots=True)
class EventEncoder:
    """
    The `SliceEncoder` of the watches with the options `kept` on one transport.

    @ivar for_transport: that transport's `Responses.encode_elements`.
    """

    kept: EventOptions
    for_transport: Callable[[Any, bytes], bytes]

    def __call__(self, changes: Sequence[Change], is_last: bool) -> bytes:
        events = b"".join(encode_events(changes, self.kept))
        return self.for_transport(WatchResponse, events)


def group_slices(sizes: Sequence[int], as_fragments: bool) -> list[list[int]]:
    """
    Divide the slices of a large revision, which have these `sizes` in bytes, among
    responses, and return the numbers of the slices of each.  Slices whose events were
    all filtered out are omitted.
    """
    responses: list[list[int]] = []
    total = 0
    for number, size in enumerate(sizes):
        if size:
            if not responses or (as_fragments and total + size > FRAGMENT_BYTES):
                responses.append([])
                total = 0
            responses[-1].append(number)
            total += size
    return responses


@define(slots=True, eq=False)
class Encoded:
    """
    The serialized events of one revision, shared by all watches that get the same ones.

    Concatenated protobuf messages parse as one, so a response is built by joining
    bytes.

    @ivar events: for each event, a serialized response that contains only that event.
    @ivar whole: a serialized response with a header and all events, once a watch that
        is up to date has needed it.
    """

    changes: Sequence[Change]
    events: list[bytes]
    whole: bytes = b""


@define(slots=True, eq=False)
class Watches:
    """
    etcd's service `Watch`, with the cache of encoded events that its streams share.
    """

    backend: Backend
    limit_hits: LimitHits = Factory(
        lambda self: LimitHits(self.backend.clock), takes_self=True
    )
    _last_encoded: dict[EventOptions, Encoded] = field(factory=dict)

    def services(self) -> Services:
        """Return the handler of `Watch`, under the full name of the method."""
        return {"etcdserverpb.Watch/Watch": self.watch}

    def watch(self, responses: Responses, caller: Caller) -> WatchStream:
        """
        Serve `Watch`: start a stream on which the client creates and cancels watches.
        """
        return WatchStream(self, responses, caller)

    def encoded(self, changes: Sequence[Change], kept: EventOptions) -> Encoded:
        """
        Serialize `changes` as events with the options `kept`.  The last result is
        cached, because the same changes are often delivered to many watches in a row.
        """
        last = self._last_encoded.get(kept)
        if last is None or last.changes is not changes:
            events = encode_events(changes, kept)
            last = self._last_encoded[kept] = Encoded(changes, events)
        return last


@define(slots=True, eq=False)
class PastEvents:
    """
    The events that one watch has read from the history in the current iteration of the
    event loop, and that will be sent in one response.

    @ivar revision: the revision of the last event.
    @ivar size: the total size of the events, in bytes.
    """

    revision: int = 0
    size: int = 0
    events: list[bytes] = field(factory=list)

    def add(self, revision: int, events: Sequence[bytes]) -> None:
        """
        Append the serialized `events` of `revision` to those that wait to be sent.
        """
        self.revision = revision
        self.size += sum(map(len, events))
        self.events += events


@define(slots=True, eq=False)
class QueuedRequest:
    """
    A request on a watch stream that has not taken effect yet.

    @ivar is_ready: whether the request waits only for the requests before it.
    @ivar refusal: why the requested watch cannot be created, if it cannot.
    """

    message: WatchRequest
    is_ready: bool = False
    refusal: EtcdError | None = None


@define(slots=True, eq=False)
class WatchStream:
    """
    One stream of `Watch`: handles the client's requests, and sends the events.

    @ivar _sender: the watch that is sending a large revision, and has the stream to
        itself.
    @ivar _postponed: the responses that wait for `_sender`.  Requests and events wait
        elsewhere, so these are only the cancellations, at most one for each watch.
    """

    _watches: Watches
    _responses: Responses
    _caller: Caller
    _by_id: dict[int, OneWatch] = field(factory=dict)
    _next_id: int = 0
    _progress_timer: IDelayedCall | None = None
    _queued_requests: deque[QueuedRequest] = field(factory=deque)
    _unsent_past: dict[OneWatch, PastEvents] = field(factory=dict)
    _send_past_timer: IDelayedCall | None = None
    _has_ended: bool = False
    _sender: OneWatch | None = None
    _postponed: list[WatchResponse | bytes] = field(factory=list)

    @property
    def backend(self) -> Backend:
        """The database, limits and permission checks that etcd's services share."""
        return self._watches.backend

    # Requests.

    def received(self, message: WatchRequest) -> None:
        if len(self._queued_requests) >= MAX_QUEUED_REQUESTS:
            raise errors.too_many_requests(limit=Limit.STREAM_WATCHES)
        queued = QueuedRequest(message)
        self._queued_requests.append(queued)
        if message.HasField("create_request"):
            self._prepare(queued)
        else:
            self._prepared(None, queued)

    def _prepared(self, result: Failure | None, queued: QueuedRequest) -> None:
        """Mark `queued` as ready, and execute the ready requests in arrival order."""
        if isinstance(result, Failure):
            # Many clients do not watch again after an error, so the request waits.
            if result.check(NoLeader, TimedOut):
                self.backend.clock.callLater(RETRY_SECONDS, self._prepare, queued)
                return
            queued.refusal = error_of(result)
        queued.is_ready = True
        self._execute_requests()

    def _execute_requests(self) -> None:
        while (
            self._sender is None
            and self._queued_requests
            and self._queued_requests[0].is_ready
        ):
            first = self._queued_requests.popleft()
            if first.refusal is not None:
                self._report_refusal(first.message, first.refusal)
                self._refuse(first.refusal)
            elif first.message.HasField("create_request"):
                count = len(self._by_id)
                self._create_watch(first.message.create_request)
                if len(self._by_id) == count and not self._has_ended:
                    self._report_refusal(first.message)
            else:
                self._cancel_or_report_progress(first.message)

    def _report_refusal(
        self, message: WatchRequest, error: EtcdError | None = None
    ) -> None:
        """Report a refused watch to the audit log, although its stream may go on."""
        if self._caller.action is not None:
            action = self._caller.action.part((keys_of(message.create_request),))
            if error is None:
                action.finish(Result.REFUSED, None)
            else:
                action.finish(result_of(error), error.code.name)

    def _cancel_or_report_progress(self, message: WatchRequest) -> None:
        if message.HasField("cancel_request"):
            self._cancel(message.cancel_request.watch_id)
        elif message.HasField("progress_request") and self._progress_timer is None:
            self._send_stream_progress()

    def half_closed(self) -> None: ...

    def stopped(self) -> None:
        self._has_ended = True
        if self._progress_timer is not None:
            self._progress_timer.cancel()
            self._progress_timer = None
        if self._send_past_timer is not None:
            self._send_past_timer.cancel()
            self._send_past_timer = None
        self._queued_requests.clear()
        self._unsent_past.clear()
        self._postponed.clear()
        self._sender = None
        for watch in self._by_id.values():
            watch.cancel()
        self._by_id.clear()

    def pause(self) -> None:
        """Do nothing, because each watch pauses when it has an event to send."""

    def resume(self) -> None:
        # A large revision fills the stream a thousand times, and it may have thousands
        # of other watches, which cannot send before its end.
        for watch in [self._sender] if self._sender else list(self._by_id.values()):
            watch.resume()

    def _respond(self, response: WatchResponse | bytes) -> None:
        if self._sender is None:
            self._responses.send(response)
        else:
            self._postponed.append(response)

    # Creating and cancelling.

    def _prepare(self, queued: QueuedRequest) -> None:
        """Wait until a watch can start, and check that the client may read its keys."""
        if self._has_ended:
            return
        backend, database = self.backend, self.backend.database

        def needs() -> list[Need]:
            return [reads(keys_of(queued.message.create_request))]

        ready: Deferred[Any]
        if (
            database.is_in_outage()
            and database.health.allows(Ability.STALE_READ)
            and database.members()  # a member that has yet to join has no accounts
        ):
            # No read barrier can complete in an outage, so the watch starts at this
            # member's revision, like a stale read.
            ready = start(backend.allow_stale(self._caller, needs()))
        else:
            # After the barrier, this member has every revision that the client can have
            # seen, so the watch does not start in the client's past.
            ready = start(response_of(backend.read(self._caller, needs, bytes)))
        detach(ready.addBoth(self._prepared, queued))

    def _refuse(self, error: EtcdError) -> None:
        """Refuse one watch, or end the stream if this member can serve none."""
        if error.code is errors.Code.UNAVAILABLE and error.limit is None:
            self._responses.fail(error)
            return
        self._watches.limit_hits.hit(error.limit)
        # Go's client compares the reason with the whole status, including the code, to
        # recognize an invalid token and watch again with a new one.
        self._send_refusal(error.status)

    def _send_refusal(self, reason: str) -> None:
        self._respond(
            WatchResponse(
                header=self.backend.header(),
                watch_id=NO_ID,
                created=True,
                canceled=True,
                cancel_reason=reason,
            )
        )

    def _create_watch(self, request: WatchCreateRequest) -> None:
        # Clients recognize errors by their text, so the first three refusals use
        # etcd's.
        if request.start_revision < 0:
            self._send_refusal(errors.compacted().text)
            return
        keys = keys_of(request)
        if keys.high is not None and keys.high <= keys.low:
            self._send_refusal("mvcc: watcher range is empty")
            return
        # An id of 0 asks the server to choose one, so it is never a duplicate.
        if request.watch_id in self._by_id and request.watch_id:
            self._send_refusal("mvcc: duplicate watch ID provided on the WatchStream")
            return
        if len(self._by_id) >= MAX_STREAM_WATCHES:
            self._watches.limit_hits.hit(Limit.STREAM_WATCHES)
            self._send_refusal(
                f"a stream can have at most {MAX_STREAM_WATCHES} watches"
            )
            return
        number = request.watch_id or self._new_id()
        filters = request.filters[:]  # a list is faster to search
        kept = (
            WatchCreateRequest.NOPUT not in filters,
            WatchCreateRequest.NODELETE not in filters,
            request.prev_kv,
        )
        header = self.backend.encoded_header(self.backend.database.store.revision)
        since = request.start_revision - 1 if request.start_revision > 0 else None
        watch = OneWatch(
            self, number, kept, request.progress_notify, request.fragment, since or 0
        )
        created = header + watch.encoded_id + _CREATED
        selection = self.backend.permissions.selection(
            self._caller, keys, request.prev_kv, ends_in_outage=False
        )
        try:
            # Since its permission was checked, the request may have waited for earlier
            # ones.  A revocation in that time has ended only the existing watches.
            if refusal := selection.refusal("users or roles have changed"):
                raise refusal
            watch.start(selection, since)
        except CompactedRevision:
            # As in etcd, the watch is first created and then cancelled.  Clients
            # expect `compact_revision` in a response for a watch that they know.
            self._respond(created)
            self._respond(self._compacted_response(number))
            return
        except DatabaseError as error:
            self._refuse(error_of(Failure(error)))
            return
        self._by_id[number] = watch
        self._respond(created)

    def _new_id(self) -> int:
        while self._next_id in self._by_id:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _compacted_response(self, number: int) -> WatchResponse:
        return WatchResponse(
            header=self.backend.header(),
            watch_id=number,
            canceled=True,
            compact_revision=self.backend.database.store.compacted_revision,
        )

    def _cancel(self, number: int, reason: str = "") -> None:
        watch = self._by_id.pop(number, None)
        if watch is not None:
            watch.cancel()
            self._send_past()
            header = self.backend.header()
            self._respond(
                WatchResponse(
                    header=header, watch_id=number, canceled=True, cancel_reason=reason
                )
            )

    # Progress.

    def _send_stream_progress(self) -> None:
        self._progress_timer = None
        self._send_past()
        # The response promises that every watch of the stream has all events up to its
        # revision.  If one were still behind, or yet to be created, its client would
        # resume from that revision and miss events.
        if not (self._queued_requests or self._responses.is_full) and all(
            watch.watch.has_delivered_all for watch in self._by_id.values()
        ):
            header = self.backend.header()
            # A watch that starts at a future revision would be resumed too early, so
            # the request then gets no response.
            if all(one.since <= header.revision for one in self._by_id.values()):
                self._respond(WatchResponse(header=header, watch_id=NO_ID))
        else:
            clock = self.backend.clock
            self._progress_timer = clock.callLater(
                PROGRESS_POLL_SECONDS, self._send_stream_progress
            )

    # Calls by watches.

    def deliver(self, watch: OneWatch, changes: Sequence[Change]) -> None:
        """Send the `changes` of one revision to the client, as events of `watch`."""
        revision = changes[-1].revision
        encoded = self._watches.encoded(changes, watch.kept)
        events = encoded.events
        if not events:
            return
        if self._sender is not None or self._responses.is_full:
            # Other streams may have filled the connection.  If each of thousands sent
            # one more event, the connection would exceed its bound and be closed.
            watch.pause()
            watch.watch.position = revision - 1
            return
        if watch.watch.is_current:
            if self._unsent_past:
                self._send_past()
            if not encoded.whole:
                header = self.backend.encoded_header(revision)
                encoded.whole = b"".join([header, *events])
            if not watch.fragments or len(encoded.whole) <= FRAGMENT_BYTES:
                self._respond(watch.encoded_id + encoded.whole)
            else:
                self._send_events(watch, revision, events)
            return
        # The watch is reading history.  Its events are collected until the end of the
        # turn, because clients expect a short history in one response.
        past = self._unsent_past.get(watch)
        if past is None:
            past = self._unsent_past[watch] = PastEvents()
        past.add(revision, events)
        if past.size >= FRAGMENT_BYTES:
            self._send_past()
        elif self._send_past_timer is None:
            self._send_past_timer = self.backend.clock.callLater(0, self._send_past)

    def deliver_in_slices(
        self, watch: OneWatch, changes: SlicedChanges
    ) -> Iterator[None]:
        """
        Send the `changes` of a large revision to the client, a piece in each step.
        """
        responses = self._responses
        encoder = EventEncoder(watch.kept, responses.encode_elements)
        sizes = []  # gRPC announces the length of a response before its bytes
        for number in itertools.count():
            sizes.append(changes.size(number, encoder))
            yield
            if changes.is_last(number):
                break
        groups = group_slices(sizes, watch.fragments)
        while self._sender is not None or responses.is_full:
            watch.pause()
            yield
        self._send_past()
        self._sender = watch
        header = self.backend.header(changes.revision)
        for group in groups:
            is_fragment = group is not groups[-1]
            head = WatchResponse(header=header, watch_id=watch.id, fragment=is_fragment)
            responses.begin_long(head, "events", sum(sizes[one] for one in group))
            for number in group:
                for offset in range(0, sizes[number], PIECE_BYTES):
                    yield
                    while responses.is_full:  # also through other streams
                        watch.pause()
                        yield
                    end = offset + PIECE_BYTES
                    responses.send_piece(changes.encoded(number, encoder)[offset:end])
        self._release_stream()

    def _release_stream(self) -> None:
        """Continue with everything that has waited for a large revision to be sent."""
        self._sender = None
        postponed, self._postponed = self._postponed, []
        for response in postponed:
            self._responses.send(response)
        self._execute_requests()
        if not self._responses.is_full:
            self.resume()

    def _send_past(self) -> None:
        if self._send_past_timer is not None:
            if self._send_past_timer.active():
                self._send_past_timer.cancel()
            self._send_past_timer = None
        past, self._unsent_past = self._unsent_past, {}
        for watch, found in past.items():
            self._send_events(watch, found.revision, found.events)

    def _send_events(
        self, watch: OneWatch, revision: int, events: Sequence[bytes]
    ) -> None:
        header = self.backend.header(revision)
        response = WatchResponse(header=header, watch_id=watch.id)
        if watch.fragments:
            response.fragment = True
            while len(events) > 1 and sum(map(len, events)) > FRAGMENT_BYTES:
                size = count = 0
                while count < len(events) - 1 and size < FRAGMENT_BYTES:
                    size += len(events[count])
                    count += 1
                self._send(response, events[:count])
                events = events[count:]
            response.fragment = False
        self._send(response, events)

    def _send(self, response: WatchResponse, events: Sequence[bytes]) -> None:
        # Concatenated protobuf messages parse as one message.
        self._respond(b"".join([response.SerializeToString(), *events]))

    def send_watch_progress(self, watch: OneWatch, revision: int) -> None:
        """Notify the client that `watch` has received all events up to `revision`."""
        if self._sender is not None or self._responses.is_full:
            return  # the next notification replaces this one
        self._send_past()
        header = self.backend.header(revision)
        self._respond(WatchResponse(header=header, watch_id=watch.id))

    def ended(self, watch: OneWatch, error: DatabaseError) -> None:
        """
        Notify the client that the database has ended `watch`.  Compaction or a lost
        permission cancels only that watch; any other `error` ends the stream.
        """
        self._send_past()
        if watch is self._sender:
            # Nothing can follow half a response.  The client learns the reason when it
            # watches again.
            self._responses.fail(error_of(Failure(error)))
        elif isinstance(error, CompactedRevision):
            del self._by_id[watch.id]
            self._respond(self._compacted_response(watch.id))
        elif isinstance(error, Revoked):
            self._cancel(watch.id, errors.permission_denied().status)
        elif not self._has_ended:
            self._responses.fail(error_of(Failure(error)))


@define(slots=True, eq=False)
class OneWatch:
    """
    One watch on a `Watch` stream.  It is the listener to which the database delivers
    the changes of the watched keys.

    @ivar kept: which events the watch gets, and whether with previous records.
    @ivar has_progress: whether the client wants progress responses.
    @ivar fragments: whether the client accepts one revision in several responses.
    @ivar since: the revision after which the watch starts, or 0 if none was named.
    @ivar encoded_id: a serialized response with nothing but the watch's id.
    """

    _stream: WatchStream
    id: int
    kept: EventOptions
    has_progress: bool
    fragments: bool
    since: int = 0
    watch: DatabaseWatch = field(init=False)
    encoded_id: bytes = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.encoded_id = WatchResponse(watch_id=self.id).SerializeToString()

    def start(self, selection: Selection, since: int | None) -> None:
        """
        Subscribe to the changes of `selection` after the revision `since`, or from now
        on if `since` is None.

        @raise DatabaseError: the database refuses the watch.
        """
        self.watch = self._stream.backend.database.watch(selection, since, self)

    def pause(self) -> None:
        """Stop delivering the watch's events, because the client reads too slowly."""
        self.watch.pause()

    def resume(self) -> None:
        """Deliver the watch's events again, starting with those missed while paused."""
        self.watch.resume()

    def cancel(self) -> None:
        """End the watch in the database, so that no more events are delivered."""
        self.watch.cancel()

    def changed(self, changes: Sequence[Change]) -> None:
        self._stream.deliver(self, changes)

    def changed_in_slices(self, changes: SlicedChanges) -> Iterator[None]:
        return self._stream.deliver_in_slices(self, changes)

    def progress(self, revision: int) -> None:
        # A client would resume from `revision`, which must not be before the start.
        if self.has_progress and self.since <= revision:
            self._stream.send_watch_progress(self, revision)

    def ended(self, error: DatabaseError) -> None:
        self._stream.ended(self, error)
