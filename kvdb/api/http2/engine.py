"""
The HTTP/2 protocol, without I/O: bytes in, events out, and the reverse.

`Engine` adapts ngh2, a binding of libnghttp2, which does framing, HPACK, flow control
and the state of streams.  Rules:

* No other module of the server imports ngh2, so that another engine can replace it; its
  tests use nothing but `Engine`.
* No call raises.  Calls for a stream that is closed have no effect.
* After a violation of the protocol, or a flood, `is_closed` is true once `to_send` has
  returned the last bytes.
* The client may always send more on a connection; each stream has a window of its own,
  which `window` sets.

Source: RFC 9113 (HTTP/2), RFC 7541 (HPACK).
"""

from __future__ import annotations

from typing import Final, Protocol

from attrs import define, field
from ngh2 import (
    Configuration,
    Connection,
    ConnectionClosed,
    DataReceived,
    DenialOfServiceError,
    NGH2Error,
    Priority,
    RequestReceived,
    Role,
    Setting,
    StreamClosed,
    TrailersReceived,
)

from kvdb.api.http2.authority import AuthorityMender
from kvdb.api.http2.stream import ENHANCE_YOUR_CALM, INTERNAL_ERROR, Headers

MAX_STREAMS: Final = 32_768
"""The limit on a connection's open streams that is announced to the client; exceeding
it closes the connection.  A client that reaches the limit makes further calls wait
without an error, so kvdb refuses streams well before, at `MAX_SERVED_STREAMS`."""

STREAM_WINDOW: Final = 64 << 10
"""The default flow-control window of a stream: bytes that a client may send ahead."""

CONNECTION_WINDOW: Final = 16 << 20
"""Bytes that a client may have in flight on all streams of a connection.  This does not
bound memory, because what arrives is acknowledged immediately."""

MAX_HEADER_BYTES: Final = 60 << 10
"""The limit on a request's decompressed headers, counting 32 extra bytes for each (RFC
9113, section 6.5.2).  Exceeding it, or `MAX_HEADERS`, closes the connection.  The
longest request line that HTTP/1.1 accepts fits, with 8 KiB of other headers."""

MAX_HEADERS: Final = 256

RESETS: Final = (MAX_STREAMS, 1_000)
"""The rate limit on streams that a client resets, as (burst, per second).  The burst is
large because honest clients may cancel all their watches together."""

GLITCHES: Final = (10_000, 330)
"""The rate limit on a client's frames that have no effect, such as empty ones, as
(burst, per second)."""

MAX_CONTINUATIONS: Final = 8
"""The most CONTINUATION frames that may follow one HEADERS frame."""

MAX_SETTINGS: Final = 32
"""The most entries that a client's SETTINGS frame may have."""

MAX_ACKNOWLEDGEMENTS: Final = 1_000
"""The most acknowledgements of PING and SETTINGS frames that may wait to be sent."""

_CONFIGURATION: Final = Configuration(
    stream_reset_rate_limit=RESETS,
    glitch_rate_limit=GLITCHES,
    max_continuations=MAX_CONTINUATIONS,
    max_settings=MAX_SETTINGS,
    max_outbound_ack=MAX_ACKNOWLEDGEMENTS,
    max_inbound_header_list_size=MAX_HEADER_BYTES,
    max_inbound_header_count=MAX_HEADERS,
)

_MOST_URGENT: Final = Priority(urgency=0)
_LEAST_URGENT: Final = Priority(urgency=7)


def _accepts_authority(encoded: bytes) -> bool:
    """
    Whether libnghttp2 accepts an HPACK-encoded `:authority`.  A made-up request is fed
    to a throwaway connection to find out.
    """
    block = b"\x83\x86\x84\x01" + encoded  # POST, http, /
    trial = Connection(Role.SERVER, _CONFIGURATION)
    trial.initiate_connection({})
    try:
        trial.receive_data(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"  # and SETTINGS
            b"%b\1\4\0\0\0\1%b" % (len(block).to_bytes(3), block)  # HEADERS
        )
    except NGH2Error:
        return False
    return any(isinstance(event, RequestReceived) for event in trial.events())


class Listener(Protocol):
    """Receives the events of one HTTP/2 connection, in order, by stream number."""

    def begun(self, number: int, headers: Headers) -> None:
        """Handle a new request, whose headers have arrived on stream `number`."""

    def data(self, number: int, data: bytes, is_last: bool) -> None:
        """
        Handle a nonempty part of the request's body on stream `number`.  If `is_last`
        is true, the request ends with this part, and `half_closed` is called next.
        """

    def trailers(self, number: int) -> None:
        """
        Note that trailers followed a request's body; `half_closed` is called next.
        """

    def half_closed(self, number: int) -> None:
        """Note that the client has sent the whole request on stream `number`."""

    def gone(self, number: int) -> None:
        """
        Note that a stream was closed by the client, an error or its response's end.
        """


@define(slots=True, eq=False)
class Engine:
    """
    The server's side of the HTTP/2 protocol for one connection, without I/O.

    @ivar is_closed: whether the caller must close the connection.
    @ivar is_flooded: whether the connection must be closed because the client exceeded
        a limit on the number or rate of frames.
    """

    _listener: Listener
    is_closed: bool = False
    is_flooded: bool = False
    _connection: Connection = field(init=False)
    _mender: AuthorityMender = field(
        factory=lambda: AuthorityMender(_accepts_authority)
    )

    def __attrs_post_init__(self) -> None:
        self._connection = Connection(Role.SERVER, _CONFIGURATION)
        self._connection.initiate_connection(
            {
                Setting.MAX_CONCURRENT_STREAMS: MAX_STREAMS,
                Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
                Setting.MAX_HEADER_LIST_SIZE: MAX_HEADER_BYTES,
                Setting.NO_RFC7540_PRIORITIES: 1,  # for `set_postponed`
            }
        )
        self._connection.set_local_window_size(CONNECTION_WINDOW)

    def discard(self) -> None:
        """
        Free the unsent responses of a lost connection.  The engine and its listener
        refer to each other, so the garbage collector would free them much later.
        """
        self.is_closed = True
        self._connection = Connection(Role.SERVER, _CONFIGURATION)

    def receive(self, data: bytes) -> None:
        """
        Process the next bytes from the client, and report the resulting events to the
        listener.  The first bytes must be HTTP/2's connection preface.
        """
        if self.is_closed:
            return
        if self._mender.is_needed is not False:
            data = self._mender.mend(data)
        try:
            self._connection.receive_data(data)
        except NGH2Error as error:
            self.is_flooded = isinstance(error, DenialOfServiceError)
            self.is_closed = True
            return
        self._deliver_events()

    def _deliver_events(self) -> None:
        listener = self._listener
        for event in self._connection.events():
            if isinstance(event, RequestReceived):
                number = event.stream_id
                listener.begun(number, event.headers)
                if event.end_stream:
                    listener.half_closed(number)
            elif isinstance(event, DataReceived):
                number, data, is_last = event.stream_id, event.data, event.end_stream
                if data:
                    listener.data(number, data, is_last)
                if is_last:
                    listener.half_closed(number)
            elif isinstance(event, StreamClosed):
                listener.gone(event.stream_id)
            elif isinstance(event, TrailersReceived):
                listener.trailers(event.stream_id)
                listener.half_closed(event.stream_id)
            elif isinstance(event, ConnectionClosed):
                # libnghttp2 reports too many resets as an internal error.
                self.is_flooded = event.error_code in (
                    ENHANCE_YOUR_CALM,
                    INTERNAL_ERROR,
                )
                self.is_closed = True

    def to_send(self, most: int) -> bytes:
        """
        Return up to `most` bytes of HTTP/2 frames to write to the client.  A shorter
        result means that no more is ready now.
        """
        try:
            data = self._connection.data_to_send(most)
        except NGH2Error:
            self.is_closed = True
            return b""
        self._deliver_events()
        return data

    def inform(self, number: int, headers: Headers) -> None:
        """Send an interim response (1xx)."""
        try:
            self._connection.send_informational_response(number, headers)
        except NGH2Error:
            pass  # closed

    def respond(self, number: int, headers: Headers, is_last: bool) -> None:
        """Send the response's headers on a stream, and end the stream if `is_last`."""
        try:
            self._connection.send_response(number, headers, end_stream=is_last)
        except NGH2Error:
            pass  # closed

    def send(self, number: int, data: bytes) -> None:
        """
        Queue a part of the response's body on stream `number`.  It is sent as the
        client's flow-control windows allow.
        """
        try:
            self._connection.send_data(number, data)
        except NGH2Error:
            pass  # closed

    def end(self, number: int, trailers: Headers) -> None:
        """End the response on stream `number`, with `trailers` if there are any."""
        try:
            if trailers:
                self._connection.send_trailers(number, trailers)
            else:
                self._connection.end_stream(number)
        except NGH2Error:
            pass  # closed

    def respond_whole(
        self, number: int, headers: Headers, body: bytes, trailers: Headers
    ) -> None:
        """Send a complete response on a stream: headers, body and trailers."""
        connection = self._connection
        try:
            connection.send_response(number, headers)
            connection.send_data(number, body)
            connection.send_trailers(number, trailers)
        except NGH2Error:
            pass  # closed

    def reset(self, number: int, code: int) -> None:
        """Abort stream `number` with an error code, and drop its unsent data."""
        try:
            self._connection.reset_stream(number, code)
        except NGH2Error:
            pass  # closed

    def set_postponed(self, number: int, is_postponed: bool) -> None:
        """Have stream `number` send after all other streams, or else before them."""
        try:
            priority = _LEAST_URGENT if is_postponed else _MOST_URGENT
            self._connection.set_stream_priority(number, priority)
        except NGH2Error:
            pass  # closed

    def has_window(self, number: int) -> bool:
        """Whether the client's window for stream `number` lets it send."""
        try:
            return bool(self._connection.stream_remote_window_size(number) > 0)
        except NGH2Error:
            return False  # closed

    def window(self, number: int, size: int) -> None:
        """
        Set the flow-control window of stream `number`, so that the client may send
        `size` bytes ahead; 0 stops it from sending more.
        """
        try:
            self._connection.set_local_window_size(size, stream_id=number)
        except NGH2Error:
            pass  # closed

    def unsent(self, number: int | None = None) -> int:
        """Return the bytes of response bodies queued for one stream, or for all."""
        return self._connection.queued_body_size(number)

    @property
    def is_window_used_up(self) -> bool:
        """Whether the client's window for the whole connection lets no stream send."""
        return bool(self._connection.remote_window_size <= 0)

    def is_sent(self, number: int) -> bool:
        """
        Whether `to_send` has returned all frames of the response on stream `number`,
        which the caller has ended.

        Call this only after `to_send` has returned all that it can.  The result may
        stay false for too long if the client's window is used up exactly.
        """
        connection = self._connection
        if connection.queued_body_size(number):
            return False
        try:
            window = connection.stream_remote_window_size(number)
            return window > 0 and connection.remote_window_size > 0
        except NGH2Error:
            return True

    def announce_goaway(self) -> None:
        """
        Send a GOAWAY that refuses no stream (RFC 9113, section 6.8), so that requests
        that are already on their way are served.  `goaway` may follow.
        """
        try:
            self._connection.send_shutdown_notice()
        except NGH2Error:
            pass  # closed

    def goaway(self) -> None:
        """Send GOAWAY, which refuses new streams and names the last accepted one."""
        try:
            self._connection.send_goaway()
        except NGH2Error:
            pass  # closed
