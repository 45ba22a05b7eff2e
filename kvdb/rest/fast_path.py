"""
The fast path: plain reads and writes of keys without a request object.

Most requests are plain: a GET or PUT of a key of ordinary characters, with headers that
do not affect the response.  `KeyFastPath` recognizes and serves them; all others take
the slow path::

    bytes --> HTTPConnection --plain--> FastPath --> Database
                     |
                     +--any other--> twisted.web --> Klein --> handlers

Rules:

* A request is plain only if all of it is known to be: no other method, no header that
  could have an effect, no percent sign, no reserved address.
* With access control, the fast path serves only clients that the slow path has
  authenticated before or that send no secret, and only what they may do; the slow path
  refuses the others.  Where rules are replicated, the same ones must be in force after
  the read barrier.
* Responses equal those of the slow path byte for byte, except for the date, which may
  be a second old.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure
from twisted.web import http, server

from kvdb.access.guard import Guard
from kvdb.access.rules import Principal
from kvdb.activity.action import GET, PUT, Action, Result
from kvdb.activity.activity import Activity
from kvdb.database import Completion, Database, DatabaseError, Unavailable
from kvdb.etcd.transports.gateway import ETCD_PREFIXES
from kvdb.http.checks import check_host
from kvdb.http.connection import Counted, HTTPConnection, PlainRequest
from kvdb.http.responses import (
    NOSNIFF,
    VARY,
    Problem,
    Response,
    encode_response,
    problem_of,
    response_to,
    uncached,
)
from kvdb.http.web_pages import Hosts
from kvdb.rest.actions import result_of
from kvdb.rest.handlers.keys import content_type, written
from kvdb.rest.handlers.probes import CHECKS_BY_PATH
from kvdb.rest.parsing import RESERVED_NAMES, RESERVED_PREFIXES
from kvdb.store.commands import Outcome, OutcomeStatus, Put
from kvdb.telemetry.histogram import Histogram
from kvdb.telemetry.limits import LimitHits

MAX_HEAD_BYTES: Final = 2048
"""The longest header section, in bytes, of a GET or PUT that is served by the fast
path, the shortcut that bypasses twisted.web.  Requests with more go through
twisted.web."""

MAX_CACHED_HEADS: Final = 512
"""The most parsed header sections that are cached for the simple GETs and PUTs that
bypass twisted.web.  The cache saves parsing, because clients send the same headers
again and again."""

_RESERVED: Final = b"|".join(
    [re.escape(prefix) for prefix in (*RESERVED_PREFIXES, *ETCD_PREFIXES)]
    + [re.escape(name) + rb"[ ?]" for name in RESERVED_NAMES]
)
_LINE: Final = re.compile(
    rb"(GET|PUT) (?!"
    + _RESERVED
    + rb")(/[A-Za-z0-9._~!$&'()*+,;=:@/-]+)(\?consistency=stale)? HTTP/1\.1"
)
_HEADER: Final = re.compile(
    rb"([A-Za-z-]+):[ \t]*([\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?)"
)
_AUTHORIZATION: Final = re.compile(
    rb"(\r\nauthorization:[ \t]*([\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?))(?=\r\n|\Z)",
    re.IGNORECASE,
)
_HARMLESS: Final = frozenset(
    {b"accept", b"accept-encoding", b"accept-language", b"content-type", b"user-agent"}
)
"""Request headers that do not affect the response to a GET or PUT of a key, so that a
request with them can still be served without twisted.web."""

MAX_BATCH_BYTES: Final = 1 << 20
"""The most bytes of responses to simple GETs and PUTs that are collected to be sent
together while the member completes several requests in a row.  Beyond this amount they
are sent at once."""

SAMPLE_EVERY: Final = 64
"""Of the simple GETs and PUTs that bypass twisted.web, one in this many has its latency
measured.  Measuring all would cost too much CPU time."""

KEY_ROUTE: Final = "key"
"""The route label in metrics for requests that read or write a single key."""

_FOUND: Final[Counted] = (KEY_ROUTE, "GET", 200)
_WRITTEN: Final[Counted] = (KEY_ROUTE, "PUT", 204)

NOT_PLAIN: Final = -1
"""What `body_length` returns instead of a length if a request's headers are not simple
enough to be served without twisted.web."""

_MAX_LENGTH_DIGITS: Final = 9


def body_length(section: bytes, hosts: Hosts | None = None) -> int:
    """
    Return the length of the body that follows a request's header section.  Return
    `NOT_PLAIN` if the section has anything unusual, such as an unknown or repeated
    header, so that twisted.web must serve the request.

    @param hosts: the allowed values of the Host header; None for all.
    """
    if len(section) > MAX_HEAD_BYTES:
        return NOT_PLAIN
    seen: dict[bytes, bytes] = {}
    for line in section.split(b"\r\n")[1:]:
        match = _HEADER.fullmatch(line)
        if match is None:
            return NOT_PLAIN
        name = match[1].lower()
        if name in seen:
            return NOT_PLAIN
        seen[name] = match[2]
    length = seen.pop(b"content-length", b"0")
    if not length.isdigit() or len(length) > _MAX_LENGTH_DIGITS:
        return NOT_PLAIN
    if seen.pop(b"connection", b"keep-alive").lower() != b"keep-alive":
        return NOT_PLAIN
    if b"host" not in seen:
        return NOT_PLAIN
    host = seen.pop(b"host").decode()
    try:
        check_host(host)
        if hosts is not None:
            hosts.check(host)
    except Problem:
        return NOT_PLAIN
    return int(length) if _HARMLESS.issuperset(seen) else NOT_PLAIN


def _fail(failure: Failure, client: Completion[Outcome]) -> None:
    error = failure.value
    assert error is not None, "a failure without its exception"
    client.errback(error)


def split_authorization(section: bytes) -> tuple[bytes, bytes | None]:
    """
    Return a request's header section without its `Authorization` header, and that
    header's value.  Unless there is exactly one such header, return the section
    unchanged, with None.
    """
    found = _AUTHORIZATION.findall(section)
    if len(found) != 1 or len(section) > MAX_HEAD_BYTES:
        return section, None
    [(line, value)] = found
    return section.replace(line, b""), value


@define(slots=True, eq=False)
class _ObservedWrite:
    """
    Reports the outcome of a plain PUT to the audit log and `top`, and passes it on to
    the connection.  The outcome arrives here even if the client has hung up.
    """

    _action: Action
    _client: HTTPConnection

    def callback(self, outcome: Outcome) -> None:
        try:
            if outcome.status is not OutcomeStatus.DONE:
                written(outcome)
        except Problem as problem:
            self._finish(result_of(problem.status), problem.status)
        else:
            self._action.revision = outcome.revision
            self._finish(Result.OK, 204)
        self._client.callback(outcome)

    def errback(self, error: BaseException) -> None:
        status = problem_of(error).status if isinstance(error, DatabaseError) else 500
        self._finish(result_of(status), status)
        self._client.errback(error)

    def _finish(self, result: Result, status: int) -> None:
        has_hung_up = self._action.has_hung_up = self._client.closing
        self._action.finish(result, None if has_hung_up else status)


@define(slots=True, eq=False)
class KeyFastPath:
    """
    Serves plain requests (simple GETs and PUTs of a key) directly from their bytes,
    without twisted.web.  All connections of a server share one instance.

    @ivar max_key_bytes, max_value_bytes: requests with longer keys or values are left
        to the handlers behind twisted.web, which refuse them.
    @ivar found, done: the number of reads with status 200, and of writes with 204.
        Nearly all requests are among these, and integers are cheaper than a `Counter`.
    @ivar latency: the latency of one plain request in every `SAMPLE_EVERY`.
    @param guard: checks access; None without access control.
    @ivar hosts: the allowed values of the Host header; None for all.
    @ivar varies: whether responses need a `Vary` header, because web pages of other
        origins are allowed (CORS).
    @ivar has_probes: whether `/livez` and `/readyz` are health checks, and not keys.
    @param activity: reports requests to the audit log and `top`; None to report none.
    """

    database: Database
    clock: IReactorTime
    max_key_bytes: int
    max_value_bytes: int
    _limit_hits: LimitHits
    _guard: Guard | None = None
    hosts: Hosts | None = None
    varies: bool = False
    has_probes: bool = False
    _activity: Activity | None = None
    _body_lengths: dict[bytes, int] = field(factory=dict, repr=False)
    _principals: dict[bytes, Principal] = field(factory=dict, repr=False)
    _enforced: Guard | None = None  # the guard, while anything is restricted
    _confirm: Callable[[], Deferred[None]] | None = None  # see `Guard`
    _revocations: int = 0
    _responses: list[tuple[Any, bytes]] | None = None
    _responses_bytes: int = 0
    found: int = 0
    done: int = 0
    _other_counts: Counter[Counted] = field(factory=Counter)
    latency: Histogram = field(factory=Histogram)
    _started: int = 0
    _date: bytes = b""
    _date_created_at: float = -1.0

    def __attrs_post_init__(self) -> None:
        self.database.add_batch_listener(self)
        if self._guard is not None:
            self._guard.on_change(self._follow_rules)
            self._follow_rules()

    def begin_batch(self) -> None:
        """
        Start collecting responses, because the member is about to complete several
        requests in a row.  `end_batch` sends the responses together, so that a client
        with many of them wakes up once, not for each.
        """
        self._responses = []

    def end_batch(self) -> None:
        self._send_batch()
        self._responses = None

    def _send_batch(self) -> None:
        responses, self._responses = self._responses or (), []
        self._responses_bytes = 0
        for transport, response in responses:
            transport.write(response)

    def send(self, transport: Any, response: bytes) -> None:
        """
        Write an encoded response to `transport`.  While the member is completing
        several requests in a row, postpone the write until the last of them is
        complete.
        """
        if self._responses is None:
            transport.write(response)
        else:
            self._responses.append((transport, response))
            self._responses_bytes += len(response)
            if self._responses_bytes > MAX_BATCH_BYTES:
                self._send_batch()

    def counts(self) -> Counter[Counted]:
        """
        Return how many simple GETs and PUTs were served without twisted.web, by route,
        method and status.
        """
        return self._other_counts + Counter({_FOUND: self.found, _WRITTEN: self.done})

    @property
    def cached(self) -> int:
        """
        The number of requests' header sections that are cached, so that identical ones
        need not be parsed again.
        """
        return len(self._body_lengths)

    def match(self, data: bytes, transport: Any = None) -> PlainRequest | None:
        """
        Return the simple GET or PUT of a key at the start of `data`, or None if the
        request there must be left to twisted.web.

        @param transport: that of the connection, which knows the client's certificate.
        """
        line_end = data.find(b"\r\n")
        head_end = data.find(b"\r\n\r\n", line_end)
        if head_end < 0:
            return None
        line = _LINE.fullmatch(data, 0, line_end)
        if line is None:
            return None
        section = data[line_end:head_end]
        length = self._body_lengths.get(section)
        if length is None:
            length = self._parse_and_cache(section)
        method, key, stale = line.groups()
        if len(key) > self.max_key_bytes:
            return None
        if self.has_probes and key in CHECKS_BY_PATH:
            return None
        user = None
        if self._enforced is not None:
            principal = self._principals.get(section)
            if (
                principal is not None
                and principal.name is None
                and self._enforced.certificates_are_optional
            ):
                # The cache is shared by all connections, so it must not hold the user
                # of a certificate.
                name = getattr(transport, "certificate_name", None)
                principal = self._enforced.by_certificate(name)
            if principal is None or not key.startswith(
                principal.write if method == b"PUT" else principal.read
            ):
                return None
            user = principal.name
        begin = head_end + 4
        if method == b"PUT":
            if stale or not 0 <= length <= self.max_value_bytes:
                return None
            return True, key, False, begin, begin + length, self._revocations, user
        if length:
            # A GET with a body, or with headers that are not plain.
            return None
        return False, key, stale is not None, begin, begin, self._revocations, user

    def _follow_rules(self) -> None:
        """
        Adopt the current users, roles and permissions, and drop the cached headers and
        users, which were checked against the earlier ones.
        """
        guard = self._guard
        assert guard is not None, "rules without a guard"
        self._enforced = None if guard.is_open else guard
        self._confirm = guard.confirm
        self._revocations = guard.revocations
        self._clear_caches()

    def _clear_caches(self) -> None:
        self._body_lengths.clear()
        self._principals.clear()

    def _parse_and_cache(self, section: bytes) -> int:
        plain, principal = section, None
        guard = self._enforced
        if guard is not None:
            plain, credentials = split_authorization(section)
            if credentials is None:
                principal = guard.anonymous
            else:
                principal = guard.known(credentials)
                if principal is None:
                    return NOT_PLAIN  # until the slow path has authenticated the client
        length = body_length(plain, self.hosts)
        if length != NOT_PLAIN:
            if len(self._body_lengths) >= MAX_CACHED_HEADS:
                self._clear_caches()
            self._body_lengths[section] = length
            if principal is not None:
                self._principals[section] = principal
        return length

    def date(self) -> bytes:
        """
        Return the encoded `Server`, `Date` and, if needed, `Vary` headers that begin
        every response.  For speed they are encoded at most once a second.
        """
        now = self.clock.seconds()
        if not 0 <= now - self._date_created_at < 1:
            self._date_created_at = now
            self._date = b"%bServer: %s\r\nDate: %s\r\n" % (
                b"Vary: %b\r\n" % VARY if self.varies else b"",
                server.version,
                http.datetimeToString(),
            )
        return self._date

    def observe(self, begun: float) -> None:
        self.latency.observe(self.clock.seconds() - begun)

    def start(self, request: PlainRequest, data: bytes, client: HTTPConnection) -> None:
        self._started += 1
        if not self._started % SAMPLE_EVERY:
            client.begun = self.clock.seconds()
        is_write, key, _allows_stale, body_start, body_end, rules_id, user = request
        if not is_write:
            self.database.read_for(client)
            return
        put = Put(key, data[body_start:body_end])
        done: Completion[Outcome] = client
        activity = self._activity
        if activity is not None and activity.is_observed:
            address, size = client.address, body_end - body_start
            action = Action(activity.finished, "http", PUT, address, (key,), user, size)
            done = _ObservedWrite(action, client)
        if self._confirm is None:
            self.database.write_for(put, done)
            return
        # The access rules are replicated, and this member's copy may be stale.  Wait
        # for a read barrier, so that a client cannot write with a revoked permission.
        confirmed = self._confirm()
        confirmed.addCallback(self._write, put, rules_id, done)
        confirmed.addErrback(_fail, done)

    def _write(
        self, _: None, put: Put, revocations: int, client: Completion[Outcome]
    ) -> None:
        self._check_rules(revocations)
        self.database.write_for(put, client)

    def _check_rules(self, revocations: int) -> None:
        """
        Raise `Unavailable` if any permission was revoked since a request was
        authorized.  `revocations` is the count of revocations at that time.
        """
        if revocations != self._revocations:
            raise Unavailable("users or roles have just changed", "Retry.")

    def is_quick(self, request: PlainRequest) -> bool:
        """Whether the requested key is in memory, and has a short value."""
        _is_write, key, *_ = request
        return self.database.store.is_quick_to_read(key)

    def read(self, request: PlainRequest, client: HTTPConnection) -> bytes:
        """Read the requested key from the local store; return the encoded response."""
        _is_write, key, allows_stale, _body_start, _body_end, rules_id, _user = request
        try:
            if allows_stale:
                self.database.begin_stale_read()
            self._check_rules(rules_id)
            record = self.database.store.get(key)
            if record is None:
                raise Problem(404, "key not found")
        except Exception:
            return self._failed(Failure(), request, client)
        self.found += 1
        value = record.value
        if self._activity is not None and self._activity.is_observed:
            self._report_read(request, client, 200, len(value))
        return (
            b"HTTP/1.1 200 OK\r\n%bCache-Control: no-cache\r\n"
            b'Content-Type: %b\r\nETag: "%d"\r\n%b'
            b"Content-Length: %d\r\n\r\n%b"
        ) % (
            self.date(),
            content_type(value),
            record.mod_revision,
            NOSNIFF,
            len(value),
            value,
        )

    def written(self, outcome: Outcome) -> bytes:
        """Return the encoded HTTP response to a PUT that ended with `outcome`."""
        if outcome.status is OutcomeStatus.DONE:
            self.done += 1
            return b'HTTP/1.1 204 No Content\r\n%bETag: "%d"\r\n%b\r\n' % (
                self.date(),
                outcome.revision,
                NOSNIFF,
            )
        try:
            response = written(outcome)
        except Problem as problem:
            response = problem.response()
        return self._count_and_encode(response, "PUT")

    def failed(
        self, error: BaseException, request: PlainRequest, client: HTTPConnection
    ) -> bytes:
        return self._failed(Failure(error), request, client)

    def _failed(
        self, failure: Failure, request: PlainRequest, client: HTTPConnection
    ) -> bytes:
        is_write, *_ = request
        response = response_to(failure, self._limit_hits)
        if not is_write:  # `_ObservedWrite` reports a write
            self._report_read(request, client, response.status, 0)
        return self._count_and_encode(response, "PUT" if is_write else "GET")

    def _report_read(
        self, request: PlainRequest, client: HTTPConnection, status: int, size: int
    ) -> None:
        activity = self._activity
        if activity is not None and activity.is_observed:
            _is_write, key, *_, user = request
            address = client.address
            action = Action(activity.finished, "http", GET, address, (key,), user, size)
            action.finish(result_of(status), status)

    def _count_and_encode(self, response: Response, method: str) -> bytes:
        self._other_counts[KEY_ROUTE, method, response.status] += 1
        if method == "GET":
            response = uncached(response)
        return encode_response(response, self.date())
