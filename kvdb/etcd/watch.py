"""
`etcdserverpb.Watch`: many watches on one stream.

Events are encoded once for all watches that get the same ones, with the header of the
response; only the id of the watch is added for each.

Rules:

* A watch is announced before its events, and all events of a revision are in one
  response, or in fragments if the client accepts them.
* Past revisions that are read in one turn are sent together: clients expect to receive
  a short history in one response.
* A client that does not read has its watches paused: they continue from the history.
* A progress response is sent only when all watches of the stream have everything up to
  its revision, and none begins later: its client would resume it from there.
* Requests take effect in the order in which they arrived.
* A watch beyond a limit is refused alone.
* An outage ends no stream, because many clients do not watch again (but see
  `kvdb.etcd.required_leader`).  A watch that is created during one begins at this
  member's revision, like a stale read.
* If this member cannot follow the cluster, the stream ends with an error after which
  clients watch another member.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from attrs import Factory, define, evolve, field, frozen
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from kvdb.access.rights import reads
from kvdb.database import (
    Change,
    CompactedRevision,
    DatabaseError,
    NoLeader,
    Revoked,
    TimedOut,
)
from kvdb.database import Watch as DatabaseWatch
from kvdb.etcd import errors
from kvdb.etcd.backend import Backend, range_of
from kvdb.etcd.calls import Caller, Responses, Services
from kvdb.etcd.errors import EtcdError, error_of
from kvdb.etcd.kv import key_value_of
from kvdb.etcd.messages import (
    Event,
    KeyValue,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from kvdb.health import Ability
from kvdb.key_range import KeyRange
from kvdb.telemetry.limits import Limit, LimitHits

FRAGMENT_BYTES: Final = 3 << 19
"""Events in one response, if the client accepts fragments."""

MAX_STREAM_WATCHES: Final = 10_000
"""Watches on one stream."""

MAX_QUEUED_REQUESTS: Final = 20_000
"""Requests of one stream that wait for a read barrier, or behind one that does.  One
more ends the stream, since even a refusal would have to wait for its turn."""

RETRY_SECONDS: Final = 0.1
"""The pause before a new watch repeats a read barrier that has timed out."""

PROGRESS_POLL_SECONDS: Final = 0.05
"""How often it is checked whether a requested progress response can be sent."""

NO_ID: Final = -1
"""The id in responses that belong to no watch."""

Kept = tuple[bool, bool, bool]
"""Which events a watch gets, and how: puts, deletions, with previous values."""


def keys_of(request: WatchCreateRequest) -> KeyRange:
    """The keys that a request selects; an empty key stands for the lowest one."""
    return range_of(request.key or b"\0", request.range_end)


def encode_events(changes: Sequence[Change], kept: Kept) -> list[bytes]:
    """Each event as a serialized response that contains only it."""
    puts, deletions, previous = kept
    encoded = []
    for change in changes:
        record = change.record
        if not (deletions if record is None else puts):
            continue
        if record is None:
            event = Event(
                type=Event.DELETE,
                kv=KeyValue(key=change.key, mod_revision=change.revision),
            )
        else:
            event = Event(kv=key_value_of(change.key, record))
        if previous and change.replaced is not None:
            event.prev_kv.CopyFrom(key_value_of(change.key, change.replaced))
        encoded.append(WatchResponse(events=[event]).SerializeToString())
    return encoded


@frozen(slots=True, eq=False)
class Encoded:
    """
    The events of one revision, for all watches that get the same ones.

    Serialized messages one after the other are one message.

    @ivar events: see `encode_events`.
    @ivar whole: a serialized response with a header and all events.
    """

    changes: Sequence[Change]
    events: list[bytes]
    whole: bytes


@define(slots=True, eq=False)
class Watches:
    """See the head of this module."""

    backend: Backend
    limit_hits: LimitHits = Factory(
        lambda self: LimitHits(self.backend.clock), takes_self=True
    )
    _last: dict[Kept, Encoded] = field(factory=dict)

    def services(self) -> Services:
        """Its method."""
        return {"etcdserverpb.Watch/Watch": self.watch}

    def watch(self, responses: Responses, caller: Caller) -> WatchStream:
        """Begin a stream."""
        return WatchStream(self, responses, caller)

    def encoded(self, changes: Sequence[Change], kept: Kept) -> Encoded:
        """The events of `changes`; the last result is kept for other watches."""
        last = self._last.get(kept)
        if last is None or last.changes is not changes:
            events = encode_events(changes, kept)
            response = WatchResponse(header=self.backend.header(changes[0].revision))
            whole = b"".join([response.SerializeToString(), *events])
            last = self._last[kept] = Encoded(changes, events, whole)
        return last


@define(slots=True, eq=False)
class PastEvents:
    """
    What a watch that reads history has got in this turn.

    @ivar revision: of the last event.
    @ivar size: of the events, in bytes.
    """

    revision: int = 0
    size: int = 0
    events: list[bytes] = field(factory=list)

    def add(self, revision: int, events: Sequence[bytes]) -> None:
        """Add the events of the next revision."""
        self.revision = revision
        self.size += sum(map(len, events))
        self.events += events


@define(slots=True, eq=False)
class QueuedRequest:
    """
    A request that has not taken effect yet.

    @ivar is_ready: it waits only for the requests before it.
    @ivar refusal: why the watch that it asks for cannot be created.
    """

    message: WatchRequest
    is_ready: bool = False
    refusal: EtcdError | None = None


@define(slots=True, eq=False)
class WatchStream:
    """The `Requests` of one stream."""

    _watches: Watches
    _responses: Responses
    _caller: Caller
    _by_id: dict[int, OneWatch] = field(factory=dict)
    _next_id: int = 0
    _progress: IDelayedCall | None = None
    _queue: deque[QueuedRequest] = field(factory=deque)
    _past: dict[OneWatch, PastEvents] = field(factory=dict)  # of this turn
    _sending: IDelayedCall | None = None
    _has_ended: bool = False

    @property
    def backend(self) -> Backend:
        """What the services share."""
        return self._watches.backend

    # Requests.

    def received(self, message: WatchRequest) -> None:
        if len(self._queue) >= MAX_QUEUED_REQUESTS:
            raise errors.too_many_requests(limit=Limit.STREAM_WATCHES)
        queued = QueuedRequest(message)
        self._queue.append(queued)
        if message.HasField("create_request"):
            self._prepare(queued)
        else:
            self._prepared(None, queued)

    def _prepared(self, result: Failure | None, queued: QueuedRequest) -> None:
        """Carry out the requests that are ready, in the order of their arrival."""
        if isinstance(result, Failure):
            if result.check(NoLeader, TimedOut):
                self.backend.clock.callLater(RETRY_SECONDS, self._prepare, queued)
                return
            queued.refusal = error_of(result)
        queued.is_ready = True
        while self._queue and self._queue[0].is_ready:
            first = self._queue.popleft()
            if first.refusal is not None:
                self._refuse(first.refusal)
            elif first.message.HasField("create_request"):
                self._begin(first.message.create_request)
            else:
                self._control(first.message)

    def _control(self, message: WatchRequest) -> None:
        if message.HasField("cancel_request"):
            self._cancel(message.cancel_request.watch_id)
        elif message.HasField("progress_request") and self._progress is None:
            self._tell_progress()

    def half_closed(self) -> None: ...

    def stopped(self) -> None:
        self._has_ended = True
        if self._progress is not None:
            self._progress.cancel()
            self._progress = None
        if self._sending is not None:
            self._sending.cancel()
            self._sending = None
        self._queue.clear()
        self._past.clear()
        for watch in self._by_id.values():
            watch.cancel()
        self._by_id.clear()

    def pause(self) -> None:
        for watch in list(self._by_id.values()):
            watch.pause()

    def resume(self) -> None:
        for watch in list(self._by_id.values()):
            watch.resume()

    # Creating and cancelling.

    def _prepare(self, queued: QueuedRequest) -> None:
        """Wait until a watch can begin, and check the client's right to it."""
        if self._has_ended:
            return
        backend, database = self.backend, self.backend.database
        needs = [reads(keys_of(queued.message.create_request))]
        ready: Deferred[Any]
        if (
            database.is_in_outage()
            and database.health.allows(Ability.STALE_READ)
            and database.members()  # a member that has yet to join has no accounts
        ):
            ready = maybeDeferred(backend.allow_stale, self._caller, needs)
        else:
            # The barrier lets a watch begin after everything that the client knows of.
            ready = backend.linearize(self._caller, needs)
        ready.addBoth(self._prepared, queued)

    def _refuse(self, error: EtcdError) -> None:
        """Refuse one watch, or end the stream if this member can serve none."""
        if error.code is errors.Code.UNAVAILABLE and error.limit is None:
            self._responses.fail(error)
            return
        self._watches.limit_hits.hit(error.limit)
        # Go's client compares the whole, and begins anew if a token is invalid.
        self._send_refusal(error.status)

    def _send_refusal(self, reason: str) -> None:
        self._responses.send(
            WatchResponse(
                header=self.backend.header(),
                watch_id=NO_ID,
                created=True,
                canceled=True,
                cancel_reason=reason,
            )
        )

    def _begin(self, request: WatchCreateRequest) -> None:
        if request.start_revision < 0:
            self._send_refusal(errors.compacted().text)
            return
        keys = keys_of(request)
        if keys.high is not None and keys.high <= keys.low:
            self._send_refusal("mvcc: watcher range is empty")
            return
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
        kept = (
            WatchCreateRequest.NOPUT not in request.filters,
            WatchCreateRequest.NODELETE not in request.filters,
            request.prev_kv,
        )
        watch = OneWatch(self, number, kept, request.progress_notify, request.fragment)
        database = self.backend.database
        header = self.backend.header()
        created = WatchResponse(header=header, watch_id=number, created=True)
        since = request.start_revision - 1 if request.start_revision > 0 else None
        watch.since = since or 0
        selection = self.backend.permissions.selection(
            self._caller, keys, request.prev_kv
        )
        selection = evolve(selection, ends_in_outage=False)
        try:
            watch.watch = database.watch(selection, since, watch)
        except CompactedRevision:
            self._responses.send(created)
            self._responses.send(self._compacted(number))
            return
        except DatabaseError as error:
            self._refuse(error_of(Failure(error)))
            return
        self._by_id[number] = watch
        self._responses.send(created)
        if self._responses.is_full:
            watch.pause()

    def _new_id(self) -> int:
        while self._next_id in self._by_id:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _compacted(self, number: int) -> WatchResponse:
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
            self._responses.send(
                WatchResponse(
                    header=header, watch_id=number, canceled=True, cancel_reason=reason
                )
            )

    # Progress.

    def _tell_progress(self) -> None:
        self._progress = None
        self._send_past()
        if not self._queue and all(
            watch.watch.is_current for watch in self._by_id.values()
        ):
            header = self.backend.header()
            if all(one.since <= header.revision for one in self._by_id.values()):
                self._responses.send(WatchResponse(header=header, watch_id=NO_ID))
        else:
            clock = self.backend.clock
            self._progress = clock.callLater(PROGRESS_POLL_SECONDS, self._tell_progress)

    # Calls by watches.

    def tell(self, watch: OneWatch, changes: Sequence[Change]) -> None:
        """Send the events of one revision."""
        revision = changes[-1].revision
        if self._responses.is_full:
            # Other streams have filled the connection.  If each of thousands sent one
            # more event, the connection would exceed its bound and be closed.
            watch.pause()
            watch.watch.position = revision - 1
            return
        encoded = self._watches.encoded(changes, self._kept(watch, revision))
        events = encoded.events
        if not events:
            return
        if watch.watch.is_current:
            if self._past:
                self._send_past()
            if not watch.fragments or len(encoded.whole) <= FRAGMENT_BYTES:
                self._responses.send(watch.encoded_id + encoded.whole)
            else:
                self._send_events(watch, revision, events)
            return
        past = self._past.setdefault(watch, PastEvents())
        past.add(revision, events)
        if past.size >= FRAGMENT_BYTES:
            self._send_past()
        elif self._sending is None:
            self._sending = self.backend.clock.callLater(0, self._send_past)

    def _kept(self, watch: OneWatch, revision: int) -> Kept:
        """
        Past events at the compacted revision have no previous values, as in etcd, which
        reads them from the revision before.
        """
        if (
            watch.watch.is_current
            or revision > self.backend.database.store.compacted_revision
        ):
            return watch.kept
        puts, deletions, _ = watch.kept
        return puts, deletions, False

    def _send_past(self) -> None:
        if self._sending is not None:
            if self._sending.active():
                self._sending.cancel()
            self._sending = None
        past, self._past = self._past, {}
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
        # Serialized messages one after the other are one message.
        self._responses.send(b"".join([response.SerializeToString(), *events]))

    def tell_one_progress(self, watch: OneWatch, revision: int) -> None:
        """Send that a watch has everything up to `revision`."""
        self._send_past()
        header = self.backend.header(revision)
        self._responses.send(WatchResponse(header=header, watch_id=watch.id))

    def ended(self, watch: OneWatch, error: DatabaseError) -> None:
        """This member has ended a watch."""
        self._send_past()
        if isinstance(error, CompactedRevision):
            del self._by_id[watch.id]
            self._responses.send(self._compacted(watch.id))
        elif isinstance(error, Revoked):
            self._cancel(watch.id, errors.permission_denied().status)
        elif not self._has_ended:
            self._responses.fail(error_of(Failure(error)))


@define(slots=True, eq=False)
class OneWatch:
    """
    One watch: the `WatchListener` of the database.

    @ivar has_progress: whether the client wants progress responses.
    @ivar fragments: whether it accepts the events of a revision in several responses.
    @ivar since: the revision after which it begins, if the client named one.
    @ivar encoded_id: a serialized response with nothing but the id.
    """

    _stream: WatchStream
    id: int
    kept: Kept
    has_progress: bool
    fragments: bool
    since: int = 0
    watch: DatabaseWatch = field(init=False)
    encoded_id: bytes = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.encoded_id = WatchResponse(watch_id=self.id).SerializeToString()

    def pause(self) -> None:
        """The client reads too slowly."""
        self.watch.pause()

    def resume(self) -> None:
        """It reads again."""
        self.watch.resume()

    def cancel(self) -> None:
        """Deliver nothing more."""
        self.watch.cancel()

    def changed(self, changes: Sequence[Change]) -> None:
        self._stream.tell(self, changes)

    def progress(self, revision: int) -> None:
        if self.has_progress and self.since <= revision:
            self._stream.tell_one_progress(self, revision)

    def ended(self, error: DatabaseError) -> None:
        self._stream.ended(self, error)
