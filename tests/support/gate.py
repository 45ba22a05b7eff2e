"""
A TCP relay at which new connections wait while open ones pass.

That is how a member treats its clients during a storm of handshakes, but a gate needs
no load for it.  It relays to its targets in turn, like a load balancer.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any

from tests.support.host import PATIENCE


class Gate:
    """
    Relays the connections at `port`.  Any thread may use it.

    @ivar delay: the seconds by which data from the targets is late.
    @ivar opened: how many connections clients have opened.
    @ivar waiting: how many of those wait, and have not been closed by their clients.
    @ivar relayed: the targets of those that have passed, in order.
    @ivar left: the targets of those that have been closed since.
    """

    def __init__(
        self, port: int, targets: tuple[int, ...], loop: asyncio.AbstractEventLoop
    ) -> None:
        self.port = port
        self.delay = 0.0
        self.opened = self.waiting = 0
        self.relayed: list[int] = []
        self.left: list[int] = []
        self._targets = itertools.cycle(targets)
        self._loop = loop
        self._is_open = asyncio.Event()
        self._is_open.set()

    def shut(self) -> None:
        """Let new connections wait from now on."""
        self._call(self._is_open.clear)

    def open(self) -> None:
        """Admit the connections that wait, and all later ones."""
        self._call(self._is_open.set)

    def _call(self, function: Callable[[], None]) -> None:
        async def call() -> None:
            function()

        asyncio.run_coroutine_threadsafe(call(), self._loop).result(PATIENCE)

    async def serve(self, listener: socket.socket, stop: threading.Event) -> None:
        """Relay connections until `stop` is set."""
        server = await asyncio.start_server(self._relay, sock=listener, backlog=1024)
        await asyncio.to_thread(stop.wait)
        server.close()

    async def _relay(self, reader: asyncio.StreamReader, writer: Any) -> None:
        self.opened += 1
        with contextlib.closing(writer), _ignoring_ends():
            if (first := await self._wait(reader)) is None:
                return
            self.relayed.append(target := next(self._targets))
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target)
            answering = asyncio.ensure_future(self._copy(far_reader, writer))
            await self._copy(reader, far_writer, first)
            self.left.append(target)
            await answering

    async def _wait(self, reader: asyncio.StreamReader) -> bytes | None:
        """Wait for admission; return what has arrived, or None if the client left."""
        received = bytearray()

        async def receive() -> None:
            with contextlib.suppress(OSError):
                while data := await reader.read(1 << 16):
                    received.extend(data)

        receiving = asyncio.ensure_future(receive())
        opening = asyncio.ensure_future(self._is_open.wait())
        self.waiting += 1
        await asyncio.wait((receiving, opening), return_when=asyncio.FIRST_COMPLETED)
        self.waiting -= 1
        has_left = receiving.done()
        receiving.cancel()
        opening.cancel()
        await asyncio.wait((receiving, opening))
        return None if has_left else bytes(received)

    async def _copy(
        self, source: asyncio.StreamReader, sink: Any, first: bytes | None = None
    ) -> None:
        """Copy one direction; `first` is None for that from the target."""
        with contextlib.closing(sink), _ignoring_ends():
            data = first
            while data := data or await source.read(1 << 16):
                if first is None:
                    await asyncio.sleep(self.delay)
                sink.write(data)
                await sink.drain()
                data = b""


def _ignoring_ends() -> contextlib.suppress:
    return contextlib.suppress(OSError, asyncio.CancelledError)


@contextlib.contextmanager
def gate_to(*targets: int) -> Iterator[Gate]:
    """Run an open gate in front of some ports of the loopback interface."""
    stop, loop = threading.Event(), asyncio.new_event_loop()

    def run() -> None:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(gate.serve(listener, stop))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        gate = Gate(listener.getsockname()[1], targets, loop)
        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield gate
        finally:
            stop.set()
            thread.join(PATIENCE)
