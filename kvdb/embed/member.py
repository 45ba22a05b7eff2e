"""`start`, and the `Member` that it returns: a supervised member, and its clients."""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Callable, Generator
from contextlib import suppress
from threading import TIMEOUT_MAX, Lock, Thread
from typing import TYPE_CHECKING, Any, Final, Self
from weakref import WeakSet

from kvdb.embed.process import MemberProcess
from kvdb.embed.reports import Exit, Listening, StartError
from kvdb.embed.supervisor import Supervisor, log
from kvdb.embed.trust import client_settings
from kvdb.embed.values import Option

if TYPE_CHECKING:
    from kvdb.client import aio, sync

START_SECONDS: Final = 60.0
"""The default of `timeout` in `start`."""

_running: set[Member] = set()
"""The members that have not been stopped, so that the application's exit stops them."""


@atexit.register
def _stop_all() -> None:
    for member in list(_running):
        member.stop()


def start(
    data_dir: str | os.PathLike[str],
    *,
    wait: bool = True,
    timeout: float | None = START_SECONDS,
    restart: bool = True,
    on_exit: Callable[[Exit], object] | None = None,
    use_environment: bool = False,
    **options: Option,
) -> Member:
    """
    Start a member in a child process, and return when it can serve reads and writes.

    In an asyncio task it returns at once, and `async with` or `await` waits.

    @param data_dir: the directory for the member's data; it is created if necessary.
    @param wait: False to return as soon as the member has opened its data and ports,
        without waiting for the other members of its cluster.
    @param timeout: the seconds to wait; None for no limit.
    @param restart: whether to restart the member if its process ends unexpectedly.
    @param on_exit: called in another thread each time that process ends unexpectedly.
    @param use_environment: whether `KVDB_*` environment variables set options too.
    @param options: the options of the command `kvdb`, with underscores for hyphens.
        Without `port` and `cluster`, the system chooses the ports.
    @raise StartError: the member cannot start, or is not ready within `timeout`.
    """
    timeout = _checked_timeout(timeout)
    if on_exit is not None and not callable(on_exit):
        raise TypeError(f"on_exit: requires a function, not {on_exit!r}")
    process = MemberProcess(data_dir, options, use_environment=use_environment)
    _refuse_second_member(process.data_dir)
    member = Member(process, Supervisor(process, restart, on_exit), wait, timeout)
    process.start()
    _running.add(member)
    if _is_in_task():
        # The caller may never await the member, which must be supervised all the same.
        Thread(target=_finish_or_log, args=[member], daemon=True).start()
    else:
        member._finish_start()
    return member


def _refuse_second_member(data_dir: str) -> None:
    """
    Raise `StartError` if this process already runs a member in `data_dir`, as when a
    notebook's cell is run twice.  The new member would only find the directory locked.
    """
    for member in list(_running):
        process = member._process
        with suppress(OSError):  # a directory that does not exist is not in use
            is_same = os.path.samefile(process.data_dir, data_dir)
            if is_same and process.is_owned and process.is_running:
                raise StartError(
                    f"data_dir: this program has already started a member in {data_dir}"
                    f" (process {process.pid}): use that member, or call its stop()"
                    " first"
                )


def _checked_timeout(timeout: object) -> float | None:
    """Validate the argument `timeout`; return its seconds, or None for no limit."""
    if timeout is None:
        return None
    if not isinstance(timeout, (int, float)):
        raise TypeError(f"timeout: requires a number of seconds, not {timeout!r}")
    if not timeout >= 0:
        raise ValueError(f"timeout: requires 0 or more seconds, not {timeout}")
    return None if timeout >= TIMEOUT_MAX else timeout


def _finish_or_log(member: Member) -> None:
    try:
        member._finish_start()
    except StartError as error:
        log.error("the member did not start: %s", error)


def _is_in_task() -> bool:
    """Whether the caller runs in an asyncio task."""
    asyncio = sys.modules.get("asyncio")
    try:
        return asyncio is not None and asyncio.current_task() is not None
    except RuntimeError:
        return False


async def _without_blocking(work: Callable[[], object]) -> None:
    """Run `work` in a thread if the caller is an asyncio task, or else directly."""
    if _is_in_task():
        import asyncio

        await asyncio.to_thread(work)
    else:
        work()


class Member:
    """
    A member that runs in a supervised child process; `kvdb.embed.start` creates it.

    It stops at the end of a `with` or `async with` block, on `stop`, or when the
    application ends.  A fork of the application can use its URL and create clients.
    """

    def __init__(
        self,
        process: MemberProcess,
        supervisor: Supervisor,
        waits_until_ready: bool,
        timeout: float | None,
    ) -> None:
        self._process = process
        self._supervisor = supervisor
        self._waits_until_ready = waits_until_ready
        self._timeout = timeout
        self._starting = Lock()
        self._has_started = False
        self._start_error: StartError | None = None
        self._clients: WeakSet[sync.Client] = WeakSet()
        self._async_clients: WeakSet[aio.Client] = WeakSet()

    def _finish_start(self) -> None:
        """Wait for the member as `start` was asked to, and begin to supervise it."""
        if self._has_started:
            return
        try:
            with self._starting:
                if not self._has_started:
                    self._wait_for_start()
                    self._has_started = True
                    self._supervisor.start()
        except BaseException:
            self.stop()
            raise

    def _wait_for_start(self) -> None:
        """Wait for the member; raise the same error for every caller if that fails."""
        if self._start_error is not None:
            raise StartError(str(self._start_error))
        try:
            if self._waits_until_ready:
                self._process.wait_ready(self._timeout)
            else:
                self._process.wait_listening(self._timeout)
        except StartError as error:
            self._start_error = error
            raise

    def _listening(self) -> Listening:
        self._finish_start()
        return self._process.listening

    @property
    def url(self) -> str:
        """The member's URL for clients.  It stays the same after a restart."""
        return self._listening().url

    @property
    def peer_url(self) -> str:
        """The member's URL for the other members of its cluster."""
        return self._listening().peer_url

    @property
    def pid(self) -> int:
        """The id of the member's current or last process."""
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether the member's process exists; False from a crash to the restart."""
        return self._process.is_running

    def wait_ready(self, timeout: float | None = START_SECONDS) -> None:
        """
        Block until the member has become ready, after a start with `wait=False`.

        @raise StartError: the member has ended, or `timeout` seconds have passed.
        """
        self._finish_start()
        self._process.wait_ready(_checked_timeout(timeout))

    def client(self, **settings: Any) -> sync.Client:
        """
        Create a blocking client of this member, which is closed when the member stops.

        @param settings: arguments of `kvdb.client.sync.Client`, such as `token`.
        """
        from kvdb.client.sync import Client

        client = Client(self.url, **client_settings(self._listening(), settings))
        self._clients.add(client)
        return client

    def async_client(self, **settings: Any) -> aio.Client:
        """
        Create an asyncio client of this member.  The end of the member's `async with`
        block closes it.

        @param settings: arguments of `kvdb.client.aio.Client`, such as `token`.
        """
        from kvdb.client.aio import Client

        client = Client(self.url, **client_settings(self._listening(), settings))
        self._async_clients.add(client)
        return client

    def stop(self) -> None:
        """
        Close the member's blocking clients, stop the member, and wait for its end.  A
        second call, or a call in a fork of the application, does nothing.
        """
        if not self._process.is_owned:
            return
        self._supervisor.stop()
        try:
            while self._clients:
                self._clients.pop().close()
        finally:
            self._process.close()
            _running.discard(self)

    def __enter__(self) -> Self:
        self._finish_start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        try:
            await _without_blocking(self._finish_start)
        except BaseException:  # also if the task was cancelled
            await _without_blocking(self.stop)
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            while self._async_clients:
                await self._async_clients.pop().close()
        finally:
            await _without_blocking(self.stop)
