"""
A TCP relay that delays and throttles the traffic between the members of a cluster.

::

    member 1 --> relay's port for member 2 --> link 1 to 2 --> member 2
             <--                           <-- link 2 to 1 <--

Members advertise the relay's ports instead of their own.  Unlike the kernel's traffic
control, this needs neither root nor a kernel module.

Rules:

* All connections between two members share one link in each direction, whichever member
  opened them.  Otherwise a store would gain bandwidth by opening more connections.
* The relay buffers little, so a fast sender meets back pressure.  No byte is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import selectors
import socket
import struct
import threading
from collections import defaultdict
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Final

from attrs import define

from benchmarks.latency import Histogram
from benchmarks.process import LOOPBACK, Failed

QUEUE_SECONDS: Final = 0.01
"""A connection sends its next chunk when its link has at most this much left to do."""

MAX_CHUNK_BYTES: Final = 1 << 15
"""The most bytes read at once, and the size of the relay's receive buffers."""

MAX_CHUNKS_IN_FLIGHT: Final = 1024
"""Chunks of one direction of a connection that wait for their time of delivery."""

SEGMENT_BYTES: Final = 1460
"""
The TCP segment size of Ethernet.  The kernel sizes a send buffer in segments, so with
the loopback interface's 64 KB it would take megabytes from a member without pushing
back.
"""

MAX_STALL_SECONDS: Final = 0.5
"""A relay that stalls for longer could cause elections, which would blame the store."""

STALL_CHECK_SECONDS: Final = 0.1

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_NETLINK_HEADER: Final = struct.Struct("=IHH8x")
"""The length, type and flags in `struct nlmsghdr`."""

_DIAG_INODE: Final = struct.Struct("=68xI")
"""The inode in `struct inet_diag_msg`."""

_Chunks = asyncio.Queue[tuple[float, bytes]]
"""Bytes in flight, each chunk with the time at which it arrives."""


@define(slots=True)
class Link:
    """
    One direction of the link between two members.

    @ivar idle_at: the time at which the link will have sent all that it has accepted.
    """

    idle_at: float = 0.0

    def send(self, size: int, bits_per_second: int | None, now: float) -> float:
        """Queue `size` bytes, and return the time at which the last is sent."""
        seconds = 8 * size / bits_per_second if bits_per_second else 0.0
        self.idle_at = max(self.idle_at, now) + seconds
        return self.idle_at


class Relay:
    """
    The links of one cluster, as a context manager.  They are fast until `slow_down`.

    @param pids: returns the process ids of the members, by their numbers.
    @ivar lateness: the microseconds by which deliveries were late since `slow_down`.
    """

    def __init__(self, pids: Callable[[], Mapping[int, int]]) -> None:
        self._pids = pids
        self._bits_per_second: int | None = None
        self._delay_seconds = 0.0
        self._distant: int | None = None
        self._longest_stall = 0.0
        self.lateness = Histogram()
        self._links: dict[tuple[int, int], Link] = defaultdict(Link)
        self._tasks: set[asyncio.Task[None]] = set()
        # epoll would round each wait up to whole milliseconds.
        self._loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self) -> Relay:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.run_coroutine_threadsafe(self._cancel_tasks(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def forward(self, number: int, port: int) -> int:
        """Return a new port that leads to `port` of the member `number`."""
        listener = _new_socket()
        listener.bind((LOOPBACK, 0))
        listener.listen()
        self._loop.call_soon_threadsafe(
            self._spawn, self._accept(listener, number, port)
        )
        return int(listener.getsockname()[1])

    def slow_down(
        self,
        bits_per_second: int | None,
        round_trip_seconds: float,
        only: int | None = None,
    ) -> None:
        """
        Set the bandwidth (None for no limit) and the round trip of every link.

        @param only: if given, only the links of this member get the round trip.
        """
        self._distant = only
        self.lateness = Histogram()
        self._bits_per_second = bits_per_second
        self._delay_seconds = round_trip_seconds / 2
        self._loop.call_soon_threadsafe(self._spawn, self._watch_for_stalls())

    def require_punctual(self) -> None:
        """
        Check that the relay has added no long delay of its own since `slow_down`.

        @raise Failed: it stalled for longer than `MAX_STALL_SECONDS`.
        """
        if self._longest_stall > MAX_STALL_SECONDS:
            raise Failed(
                f"the relay stalled for {self._longest_stall:.1f} s: use an idle"
                " machine, or a lower --clusters-at-once"
            )

    async def _watch_for_stalls(self) -> None:
        while True:
            due_at = self._loop.time() + STALL_CHECK_SECONDS
            await asyncio.sleep(STALL_CHECK_SECONDS)
            self._longest_stall = max(self._longest_stall, self._loop.time() - due_at)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _accept(self, listener: socket.socket, number: int, port: int) -> None:
        with listener:
            while True:
                caller, _ = await self._loop.sock_accept(listener)
                self._spawn(self._connect(caller, number, port))

    async def _connect(self, caller: socket.socket, number: int, port: int) -> None:
        """Relay one connection to the member `number`, until both sides have closed."""
        with caller, _new_socket() as callee:
            try:
                source = _owner_of_other_end(caller, self._pids())
                if source is None:
                    return  # the caller has closed already, or is no member
                await self._loop.sock_connect(callee, (LOOPBACK, port))
                async with asyncio.TaskGroup() as group:
                    for sender, receiver, ends in (
                        (caller, callee, (source, number)),
                        (callee, caller, (number, source)),
                    ):
                        chunks: _Chunks = asyncio.Queue(MAX_CHUNKS_IN_FLIGHT)
                        group.create_task(self._read(sender, ends, chunks))
                        group.create_task(self._deliver(chunks, receiver))
            except* OSError:
                pass  # a refusal or a reset reaches the other side as a close

    async def _read(
        self, sender: socket.socket, ends: tuple[int, int], chunks: _Chunks
    ) -> None:
        """
        Pass the bytes of `sender` through the link between the members `ends`.  An
        empty chunk marks their end.
        """
        link = self._links[ends]
        while True:
            size = MAX_CHUNK_BYTES
            if self._bits_per_second:
                # A longer chunk would hold up the link's other connections.
                size = min(size, int(self._bits_per_second / 8 * QUEUE_SECONDS))
            data = await self._loop.sock_recv(sender, size)
            sent_at = link.send(len(data), self._bits_per_second, self._loop.time())
            delay = self._delay_seconds if self._distant in (None, *ends) else 0.0
            await chunks.put((sent_at + delay, data))
            if not data:
                return
            await asyncio.sleep(sent_at - QUEUE_SECONDS - self._loop.time())

    async def _deliver(self, chunks: _Chunks, receiver: socket.socket) -> None:
        while True:
            due_at, data = await chunks.get()
            await asyncio.sleep(due_at - self._loop.time())
            if not data:
                receiver.shutdown(socket.SHUT_WR)
                return
            self.lateness.add(round((self._loop.time() - due_at) * 1e6))
            await self._loop.sock_sendall(receiver, data)


def _new_socket() -> socket.socket:
    """A socket of the relay; accepted sockets inherit the options of their listener."""
    one = socket.socket()
    one.setblocking(False)
    one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, MAX_CHUNK_BYTES)
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return one


def _owner_of_other_end(accepted: socket.socket, pids: Mapping[int, int]) -> int | None:
    """
    The number of the member that opened a connection; None if no member has it open.

    All members have the same IP address, so only the kernel's tables tell them apart.
    """
    name = f"socket:[{_inode_of_other_end(accepted)}]"
    for number, pid in pids.items():
        for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
            with contextlib.suppress(OSError):  # the file was closed meanwhile
                if os.readlink(descriptor) == name:
                    return number
    return None


def _inode_of_other_end(accepted: socket.socket) -> int | None:
    """
    The inode of the socket at the other end of a local connection; None if it is gone.

    This asks the kernel for the one socket, as sock_diag(7) describes.  Reading all of
    `/proc/net/tcp` for each connection would stall the relay, and with it the members.
    """
    ports = accepted.getpeername()[1], accepted.getsockname()[1]
    host = socket.inet_aton(LOOPBACK)
    # This is `struct inet_diag_req_v2`, for any state, interface and cookie.
    query = struct.pack("=BBxxi", socket.AF_INET, socket.IPPROTO_TCP, -1)
    query += struct.pack("!HH16s16sIq", *ports, host, host, 0, -1)
    header = _NETLINK_HEADER.pack(
        _NETLINK_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST
    )
    with socket.socket(
        socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG
    ) as kernel:
        kernel.send(header + query)
        reply = kernel.recv(MAX_CHUNK_BYTES)
    _, kind, _ = _NETLINK_HEADER.unpack_from(reply)
    if kind != _SOCK_DIAG_BY_FAMILY:
        return None
    return int(_DIAG_INODE.unpack_from(reply, _NETLINK_HEADER.size)[0])
