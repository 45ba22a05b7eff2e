"""
An HTTP/2 client in memory, in virtual time, and the services that it uses.

The client is `h2`, which shares no code with the server's engine.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from attrs import define, field
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from kvdb.api.http.site import Site
from kvdb.api.http2.connection import HTTP2Connection
from kvdb.api.http2.server import HTTP2Server
from kvdb.api.http2.stream import CANCEL, Headers, Stream, StreamHandler, StreamService
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from tests.support.local_database import Conversation, LocalDatabase

REQUEST = [
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/echo"),
    (b":authority", b"node"),
]
OK = [(b":status", b"200")]
TRAILERS = [(b"status", b"0")]
PREFIX = 4
"""Length of what precedes each message: its length."""

LONGEST = 1 << 20
"""The longest message that handlers accept, with its prefix."""


def framed(message: bytes) -> bytes:
    """A message as it is sent."""
    return len(message).to_bytes(PREFIX, "big") + message


class Messages:
    """
    A handler that takes messages, and does with them what subclasses say.

    @ivar calls: the handler's calls but `received`.
    @ivar taken: whole messages.
    @ivar consumes: whether they are done with as they arrive.
    """

    consumes = False

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.headers: Headers = stream.headers
        self.calls: list[str] = []
        self.taken: list[bytes] = []
        self.buffer = b""
        self.told = (0, 0)

    def received(self, data: bytes) -> None:
        assert data
        self.buffer += data
        while len(self.buffer) >= PREFIX:
            end = PREFIX + int.from_bytes(self.buffer[:PREFIX], "big")
            if len(self.buffer) < end:
                break
            message, self.buffer = self.buffer[PREFIX:end], self.buffer[end:]
            self.taken.append(message)
            self.message(message)
        self.tell()

    def tell(self) -> None:
        """Tell the stream once for each message that is incomplete."""
        have = len(self.buffer)
        end = PREFIX if have else 0
        if have >= PREFIX:
            end += int.from_bytes(self.buffer[:PREFIX], "big")
        if not end and not self.consumes:
            return
        if end > LONGEST:
            self.stream.reset(CANCEL)
            return
        if (len(self.taken), end) != self.told:
            self.told = (len(self.taken), end)
            self.stream.expect(end, have)

    def message(self, message: bytes) -> None: ...

    def half_closed(self) -> None:
        self.calls.append("half closed")

    def gone(self) -> None:
        self.calls.append("gone")

    def writable(self) -> None:
        self.calls.append("writable")

    def stopping(self) -> None: ...


class UnaryEcho(Messages):
    """Responds once it has everything."""

    def half_closed(self) -> None:
        super().half_closed()
        self.stream.respond(OK)
        for message in self.taken:
            self.stream.send(framed(message))
        self.stream.end(TRAILERS)


class StreamingEcho(Messages):
    """Responds to each message, and takes none while the client does not read."""

    consumes = True

    def __init__(self, stream: Stream) -> None:
        super().__init__(stream)
        stream.respond(OK)

    def message(self, message: bytes) -> None:
        self.stream.send(framed(message))
        if self.stream.is_full:
            self.stream.pause()

    def half_closed(self) -> None:
        super().half_closed()
        self.stream.end(TRAILERS)

    def writable(self) -> None:
        super().writable()
        self.stream.resume()


@define(eq=False)
class Service:
    """
    A `StreamService`.

    @ivar handlers: all that were made.
    """

    make: Callable[[Stream], Any] = UnaryEcho
    handlers: list[Any] = field(factory=list)

    def __call__(self, stream: Stream) -> StreamHandler:
        handler: StreamHandler = self.make(stream)
        self.handlers.append(handler)
        return handler


class Wire(StringTransport):
    """A transport that can be aborted, and is read only while it is not paused."""

    aborted = False

    def abortConnection(self) -> None:
        self.aborted = self.disconnecting = True


@define(eq=False)
class Server:
    """A site that serves HTTP/2."""

    service: StreamService = field(factory=Service)
    settings: RestSettings = field(factory=RestSettings)
    clock: Clock = field(factory=Clock)
    database: LocalDatabase = field(init=False)
    site: Site = field(init=False)
    clients: list[Any] = field(factory=list)

    def __attrs_post_init__(self) -> None:
        self.database = LocalDatabase(self.clock)
        self.site = make_site(
            self.database, self.clock, self.settings, streams=self.service
        )

    @property
    def http2(self) -> HTTP2Server:
        assert isinstance(self.site.http2, HTTP2Server)
        return self.site.http2

    def pass_time(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.clock.advance(1)


@define(eq=False)
class Response:
    """
    What arrived on a stream.

    @ivar code: with which it was reset.
    """

    headers: Headers = ()
    body: bytes = b""
    trailers: Headers = ()
    ended: bool = False
    code: int | None = None


class Client:
    """
    A connection.

    @ivar responses: by the number of the stream.
    @ivar unread: data that was not acknowledged, by stream.
    @ivar reads: whether data is acknowledged at once.
    """

    def __init__(self, server: Server, window: int | None = None) -> None:
        self.server = server
        self.wire = Wire()
        self.talk = Conversation(server.site, self.wire)
        self.h2 = H2Connection(H2Configuration(header_encoding=None))
        if window is not None:
            self.h2.local_settings[SettingCodes.INITIAL_WINDOW_SIZE] = window
            self.h2.local_settings.acknowledge()
        self.h2.initiate_connection()
        self.responses: dict[int, Response] = {}
        self.unread: list[tuple[int, int]] = []
        self.reads = True
        self.pending = b""

    @property
    def protocol(self) -> HTTP2Connection:
        """The server's side, once the preface has arrived."""
        found = self.talk.protocol.dataReceived.__self__
        assert isinstance(found, HTTP2Connection)
        return found

    @property
    def closed(self) -> bool:
        return self.wire.disconnecting

    def begin(self, *more: tuple[bytes, bytes], end: bool = False) -> int:
        """Begin a stream."""
        number = self.h2.get_next_available_stream_id()
        self.h2.send_headers(number, [*REQUEST, *more], end_stream=end)
        self.responses[number] = Response()
        return number

    def call(self, *messages: bytes) -> int:
        """Send a whole request, which must fit into the windows."""
        number = self.begin()
        for message in messages:
            self.h2.send_data(number, framed(message))
        self.h2.end_stream(number)
        return number

    def send(self, data: bytes, size: int = 1 << 16) -> None:
        """Send raw bytes in pieces, as far as they are read."""
        self.pending += data
        while self.pending and self.wire.producerState == "producing":
            piece, self.pending = self.pending[:size], self.pending[size:]
            self.talk.say(piece)

    def exchange(self, size: int = 1 << 16) -> Client:
        """Transfer bytes until both sides are silent."""
        while True:
            data = self.h2.data_to_send()
            before = len(self.pending) + len(data)
            self.send(data, size)
            self.server.clock.advance(0)
            answer = self.wire.value()
            self.wire.clear()
            if answer:
                self.hear(answer)
            if not answer and len(self.pending) == before:
                return self

    def hear(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            if isinstance(event, events.ResponseReceived):
                self.responses[event.stream_id].headers = event.headers
            elif isinstance(event, events.DataReceived):
                self.responses[event.stream_id].body += event.data
                self.unread.append((event.flow_controlled_length, event.stream_id))
            elif isinstance(event, events.TrailersReceived):
                self.responses[event.stream_id].trailers = event.headers
            elif isinstance(event, events.StreamEnded):
                self.responses[event.stream_id].ended = True
            elif isinstance(event, events.StreamReset):
                self.responses[event.stream_id].code = event.error_code
        if self.reads:
            self.read()

    def read(self) -> None:
        """Acknowledge all data."""
        for length, number in self.unread:
            self.h2.acknowledge_received_data(length, number)
        self.unread.clear()

    def hang_up(self) -> None:
        self.talk.hang_up()


def echoed(messages: Sequence[bytes]) -> bytes:
    """The body of the response to these messages."""
    return b"".join(framed(message) for message in messages)
