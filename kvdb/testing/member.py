"""A real member that a test can stop, kill, pause and restart."""

from __future__ import annotations

import signal
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from kvdb.client import aio, sync
from kvdb.common.portable import wait_until_suspended
from kvdb.embed.process import MemberProcess
from kvdb.testing.clients import Clients
from kvdb.testing.janitor import Janitor

MEMBER_WAIT_SECONDS: Final = 120.0
"""Seconds to wait for a start or an election; long enough for a busy machine."""


class Member:
    """
    A member of a `kvdb.testing.Cluster`, in a child process.  A restart keeps the
    member's data and addresses.

    @ivar id: the member's id in its cluster, from 1.
    @param log_lines: the end of the member's log, to which another thread appends.
    @param wait_for_cluster: waits until the cluster's running members are ready.
    """

    def __init__(
        self,
        member_id: int,
        process: MemberProcess,
        log_lines: deque[str],
        clients: Clients,
        janitor: Janitor,
        wait_for_cluster: Callable[[], None],
    ) -> None:
        self.id = member_id
        self._process = process
        self._log_lines = log_lines
        self._clients = clients
        self._janitor = janitor
        self._wait_for_cluster = wait_for_cluster
        self._is_paused = False

    def __repr__(self) -> str:
        state = "running" if self.is_running else "not running"
        return f"<kvdb member {self.id}, {state}>"

    @property
    def url(self) -> str:
        """The member's URL for clients, such as `http://127.0.0.1:12380`."""
        return self._process.url

    @property
    def address(self) -> str:
        """The member's address for clients as `host:port`, for etcd's clients."""
        return urlsplit(self.url).netloc

    @property
    def host(self) -> str:
        """The IP address at which the member listens for clients."""
        return self.address.rpartition(":")[0]

    @property
    def port(self) -> int:
        """The port at which the member listens for clients."""
        return int(self.address.rpartition(":")[2])

    @property
    def endpoints(self) -> list[str]:
        """A list with only the member's `url`, for code that takes a cluster's URLs."""
        return [self.url]

    @property
    def addresses(self) -> list[str]:
        """A list with only the member's `address`, for code that takes several."""
        return [self.address]

    @property
    def peer_url(self) -> str:
        """The member's URL for the other members of its cluster."""
        return self._process.peer_url

    @property
    def pid(self) -> int:
        """The id of the member's current or last process."""
        return self._process.pid

    @property
    def data_dir(self) -> Path:
        """The member's data directory."""
        return Path(self._process.data_dir)

    @property
    def log(self) -> str:
        """The end of the member's log, including what it logged before a restart."""
        return "\n".join(self._log_lines.copy())

    @property
    def is_running(self) -> bool:
        """Whether the member's process exists and is not paused."""
        return self._process.is_running and not self._is_paused

    def client(self, **settings: Any) -> sync.Client:
        """
        Create a blocking client of this member alone, which is closed with the cluster.

        @param settings: arguments of `kvdb.client.sync.Client`, such as `timeout`.
        """
        return self._clients.blocking([self._process], settings)

    def async_client(self, **settings: Any) -> aio.Client:
        """
        Create an asyncio client of this member alone, for an `async with` block.

        @param settings: arguments of `kvdb.client.aio.Client`, such as `timeout`.
        """
        return self._clients.for_asyncio([self._process], settings)

    def stop(self) -> None:
        """Stop the member gracefully, even if it is paused, and wait for its end."""
        self._process.stop()
        self._is_paused = False

    def kill(self) -> None:
        """End the member with SIGKILL, as a crash would, and wait for its end."""
        self._process.kill()
        self._is_paused = False

    def pause(self) -> None:
        """
        Freeze the member with SIGSTOP: its connections stay open, but it answers none.

        @raise RuntimeError: the member has ended.
        """
        self._signal(signal.SIGSTOP)
        self._is_paused = True
        # Signals are asynchronous, so the member could still answer another request.
        wait_until_suspended(self.pid)

    def resume(self) -> None:
        """
        Let a paused member continue, and wait as `Cluster.wait_ready` does.

        @raise RuntimeError: the member has ended.
        """
        self._signal(signal.SIGCONT)
        self._is_paused = False
        self._wait_for_cluster()

    def _signal(self, number: int) -> None:
        if not self._process.is_running:
            raise RuntimeError(f"member {self.id} has ended; call restart() first")
        self._process.send_signal(number)

    def restart(self) -> None:
        """
        Stop the member if it has not ended, start it again with its data, and wait as
        `Cluster.wait_ready` does.

        @raise StartError: the member cannot start.
        @raise RuntimeError: the member's cluster is closed.
        """
        if not self._janitor.directory.exists():
            raise RuntimeError(f"the cluster of member {self.id} is closed")
        self.stop()
        self._process.start()
        self._janitor.adopt(self.pid)
        self._process.wait_listening(MEMBER_WAIT_SECONDS)
        self._wait_for_cluster()
