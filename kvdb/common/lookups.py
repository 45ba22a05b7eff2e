"""
Name lookups that may hang without harm, for the client, `kvdbctl` and members.

`getaddrinfo` has no timeout and cannot be interrupted.  With a silent name server it
takes half a minute or more.  In a thread pool it would occupy threads that other work
needs, and the process would wait for it at exit.  And a lookup that hangs does not
notice when its name resolves again, as that of a restarted container does.

Rules:

* Each lookup has a daemon thread of its own, which nothing waits for at exit.
* All callers who want the same name share its lookups, so retries add no threads.
* While callers wait for a name, another lookup of it starts every `REPEAT_SECONDS`.
  The earlier ones go on, because they may only be slow.
* The addresses that any lookup finds go to all callers.  A failure goes only to those
  for whom that lookup was the newest when they came.
* A name that hangs delays no other name, and leaves threads for their repeats.
* No result is cached.
* This module does not import Twisted, because short commands of `kvdbctl` use it.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from kvdb.common.clock import now

MAX_LOOKUPS: Final = 64
"""How many different names may be looked up at the same time."""

REPEAT_SECONDS: Final = 3.0
"""Seconds for which a lookup may hang before another of the same name starts."""

MAX_REPEATS: Final = 128
"""
How many lookups may be in flight in addition to one for each name.  A name gets no more
of them than remain free, so one name keeps its pace while lookups hang for 3 minutes.
"""

Outcome = list[Any] | Exception
"""The result of a name lookup: what `socket.getaddrinfo` returned or raised."""


class TooManyLookups(OSError):
    """A lookup was refused, because too many others are in flight."""


class _Name:
    """
    A host name with lookups in flight.

    @ivar lookups: the start time of each lookup in flight, by the lookup's thread.
    @ivar waiting: for each caller's callback, its port and the lookup that it joined.
    @ivar is_over: set when the last lookup has ended.
    """

    def __init__(self, host: str | bytes) -> None:
        self.host = host
        self.lookups: dict[threading.Thread, float] = {}
        self.waiting: dict[Callable[[Outcome], None], tuple[int, threading.Thread]] = {}
        self.is_over = threading.Event()

    def seconds_until_repeat(self) -> float:
        """The time until the newest lookup is overdue; negative if it is already."""
        return max(self.lookups.values()) + REPEAT_SECONDS - now()


class Lookups:
    """The name lookups in flight.  Any thread may call its methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._names: dict[str | bytes, _Name] = {}

    def start(
        self, host: str | bytes, port: int, done: Callable[[Outcome], None]
    ) -> Callable[[], None]:
        """
        Look up the TCP addresses of `host`, and call `done` in another thread.

        @return: a function that gives up waiting, and forgets `done`.
        @raise TooManyLookups: the lookup was not started.
        """
        with self._lock:
            if (name := self._names.get(host)) is None:
                name = self._add_name(host)
            else:
                self._repeat_if_due(name)
            name.waiting[done] = port, next(reversed(name.lookups))

        def cancel() -> None:
            with self._lock:
                name.waiting.pop(done, None)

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

    def _add_name(self, host: str | bytes) -> _Name:
        if len(self._names) >= MAX_LOOKUPS:
            raise TooManyLookups(f"{MAX_LOOKUPS} other name lookups are in flight")
        name = _Name(host)
        name.lookups[_start_thread(self._look_up, name)] = now()
        self._names[host] = name
        # Not every caller has a timer, so a thread keeps the time.  Without that
        # thread, only a new caller repeats the lookup.
        with suppress(TooManyLookups):
            _start_thread(self._keep_repeating, name)
        return name

    def _keep_repeating(self, name: _Name) -> None:
        seconds = REPEAT_SECONDS
        while not name.is_over.wait(seconds):
            with self._lock:
                if name.waiting:
                    self._repeat_if_due(name)
                seconds = name.seconds_until_repeat() if name.lookups else 0
            if seconds <= 0:  # nobody waits, or no thread is free
                seconds = REPEAT_SECONDS

    def _repeat_if_due(self, name: _Name) -> None:
        free = MAX_REPEATS - sum(len(one.lookups) - 1 for one in self._names.values())
        if name.seconds_until_repeat() <= 0 and len(name.lookups) <= free:
            with suppress(TooManyLookups):  # the earlier lookups may still succeed
                name.lookups[_start_thread(self._look_up, name)] = now()

    def _look_up(self, name: _Name) -> None:
        outcome: Outcome
        try:
            outcome = socket.getaddrinfo(name.host, 0, type=socket.SOCK_STREAM)
        except Exception as error:
            outcome = error
        this = threading.current_thread()
        with self._lock:
            # `KeyboardInterrupt` may have ended `start` before it recorded this lookup.
            name.lookups.pop(this, None)
            if not name.lookups:
                name.is_over.set()
                if self._names.get(name.host) is name:
                    del self._names[name.host]
            answered = [
                (done, port)
                for done, (port, joined) in name.waiting.items()
                if joined is this or not isinstance(outcome, Exception)
            ]
            for done, _ in answered:
                del name.waiting[done]
        for done, port in answered:
            done(_with_port(outcome, port))


def _start_thread(work: Callable[[_Name], None], name: _Name) -> threading.Thread:
    thread = threading.Thread(
        target=work, args=(name,), name="kvdb-lookup", daemon=True
    )
    try:
        thread.start()
    except RuntimeError:
        raise TooManyLookups("no thread can be started for a name lookup") from None
    return thread


def _with_port(outcome: Outcome, port: int) -> Outcome:
    if isinstance(outcome, Exception):
        return outcome
    return [(*head, (address[0], port, *address[2:])) for *head, address in outcome]


def shared_lookups() -> Lookups:
    """Return the lookups of this process, so that many clients share their bounds."""
    return _lookups_of(os.getpid())  # a forked child has none of its parent's threads


@lru_cache(maxsize=1)
def _lookups_of(process: int) -> Lookups:
    return Lookups()
