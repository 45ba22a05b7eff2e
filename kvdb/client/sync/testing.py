"""
A cluster in memory, for tests of applications that block; see `kvdb.client.testing`.

It has no threads.  Its time is virtual, and advances while a call waits::

    cluster = FakeCluster()
    client = cluster.client()
    client.put("/k", b"v")
    cluster.members[1].stop()
    assert client.get("/k").value == b"v"

Rule: only one call runs at a time, so a call that waits for another thread (for a lock,
or for a change) fails with `NeverFinished`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeVar

from kvdb.client import client as twisted
from kvdb.client.sync.client import Client
from kvdb.client.sync.loop_thread import Runner, begun, leave
from kvdb.client.testing import ClockCluster

__all__ = ["FakeCluster"]

T = TypeVar("T")


class _Turns:
    """A `Runner` that runs blocking clients' calls on a fake cluster, one at a time."""

    def __init__(self, cluster: ClockCluster) -> None:
        self._cluster = cluster
        self._lock = threading.Lock()
        self._owner: int | None = None  # the thread that has the turn

    def run(self, work: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        if self._owner == threading.get_ident():  # taking the lock would deadlock
            work.close()
            raise RuntimeError(
                "a function that the client calls cannot call the client"
            )
        with self._lock:
            self._owner = threading.get_ident()
            try:
                return self._cluster.run(begun(work, seconds, self._cluster.reactor))
            finally:
                self._owner = None

    def end(self, work: Coroutine[Any, Any, object]) -> None:
        if self._owner == threading.get_ident():
            leave(work)
        else:
            self.run(work)


class _Client(Client):
    """A blocking client that reaches a fake cluster over in-memory connections."""

    def __init__(self, client: twisted.Client, runner: Runner) -> None:
        self._idle = client
        self._runner = runner

    def _session(self) -> tuple[twisted.Client, Runner]:
        return self._idle, self._runner

    def _plain(self) -> tuple[twisted.Client, Callable[..., Any]]:
        client, runner = self._use()
        return client, runner.run

    def close(self) -> None:
        self._runner.end(self._idle.close())


class FakeCluster(ClockCluster):
    """
    An in-memory cluster in virtual time, for tests of code that uses the blocking
    client.
    """

    def __init__(self, size: int = 3) -> None:
        """
        Create an in-memory cluster.

        @param size: the number of members.
        """
        super().__init__(size)
        self._turns = _Turns(self)

    def client(self, endpoints: Sequence[str] | None = None, **more: Any) -> Client:
        """
        Create a client that is connected to this in-memory cluster.

        @param endpoints: URLs of members; by default, those of all members.
        @param more: further arguments of `Client`.
        """
        return _Client(self.twisted_client(endpoints, **more), self._turns)
