"""
Name lookups that may hang without harm, for the client, `kvdbctl` and members.

`getaddrinfo` has no timeout and cannot be interrupted.  With a silent name server it
takes half a minute or more.  In a thread pool it would occupy threads that other work
needs, and the process would wait for it at exit.

Rules:

* Each lookup has a daemon thread of its own, which nothing waits for at exit.
* All callers who want the same name share one lookup, so retries add no threads, and a
  name that hangs does not delay other names.
* No result is cached.
* This module does not import Twisted, because short commands of `kvdbctl` use it.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from typing import Any, Final

MAX_LOOKUPS: Final = 64
"""How many different names may be looked up at the same time."""

Outcome = list[Any] | Exception
"""The result of a name lookup: what `socket.getaddrinfo` returned or raised."""


class TooManyLookups(OSError):
    """A lookup was refused, because too many others are in flight."""


class Lookups:
    """The name lookups in flight.  Any thread may call its methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waiting: dict[str | bytes, dict[Callable[[Outcome], None], int]] = {}

    def start(
        self, host: str | bytes, port: int, done: Callable[[Outcome], None]
    ) -> Callable[[], None]:
        """
        Look up the TCP addresses of `host`, and call `done` in another thread.

        @return: a function that gives up waiting, and forgets `done`.
        @raise TooManyLookups: the lookup was not started.
        """
        with self._lock:
            if host not in self._waiting:
                self._start_thread(host)
                self._waiting[host] = {}
            waiting = self._waiting[host]
            waiting[done] = port

        def cancel() -> None:
            with self._lock:
                waiting.pop(done, None)

        return cancel

    def wait_for(
        self, host: str | bytes, port: int, seconds: float | None = None
    ) -> list[Any]:
        """
        Like `socket.getaddrinfo` for TCP, but signal handlers run while it waits.

        @raise TimeoutError: there was no answer within `seconds`.
        """
        outcomes: list[Outcome] = []
        finished = threading.Event()

        def done(outcome: Outcome) -> None:
            outcomes.append(outcome)
            finished.set()

        cancel = self.start(host, port, done)
        try:
            if not finished.wait(seconds):
                raise TimeoutError
        finally:
            cancel()
        [outcome] = outcomes
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _start_thread(self, host: str | bytes) -> None:
        if len(self._waiting) >= MAX_LOOKUPS:
            raise TooManyLookups(f"{MAX_LOOKUPS} other name lookups are in flight")
        thread = threading.Thread(
            target=self._look_up, args=(host,), name="kvdb-lookup", daemon=True
        )
        try:
            thread.start()
        except RuntimeError:
            raise TooManyLookups("no thread can be started for a name lookup") from None

    def _look_up(self, host: str | bytes) -> None:
        outcome: Outcome
        try:
            outcome = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        except Exception as error:
            outcome = error
        with self._lock:
            waiting = list(self._waiting.pop(host).items())
        for done, port in waiting:
            done(_with_port(outcome, port))


def _with_port(outcome: Outcome, port: int) -> Outcome:
    if isinstance(outcome, Exception):
        return outcome
    return [(*head, (address[0], port, *address[2:])) for *head, address in outcome]
