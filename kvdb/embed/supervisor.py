"""Reports the unexpected end of a member's process, and restarts it with back-off."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from threading import Event, RLock, Thread
from typing import Final

from kvdb.embed.process import MemberProcess
from kvdb.embed.reports import Exit, StartError

log = logging.getLogger("kvdb.embed")

FIRST_DELAY_SECONDS: Final = 0.25
"""The delay before a member's first restart.  It doubles with each further restart."""

LONGEST_DELAY_SECONDS: Final = 30.0
"""The longest delay before a restart."""

STABLE_SECONDS: Final = 60.0
"""How long a member must have run for the delay to start at its first value again."""


class Supervisor:
    """
    The thread that watches a started `MemberProcess` until `stop` is called.

    @param restarts: whether to restart the member after it has ended.
    @param on_exit: called in the thread each time the member has ended unexpectedly.
    """

    def __init__(
        self,
        process: MemberProcess,
        restarts: bool,
        on_exit: Callable[[Exit], object] | None,
    ) -> None:
        self._process = process
        self._restarts = restarts
        self._on_exit = on_exit
        self._stopping = Event()
        self._restarting = RLock()

    def start(self) -> None:
        """Begin to watch the member."""
        Thread(target=self._watch, name="kvdb supervisor", daemon=True).start()

    def stop(self) -> None:
        """Stop watching.  Once this has returned, the member is not restarted."""
        with self._restarting:
            self._stopping.set()

    def _watch(self) -> None:
        delay = FIRST_DELAY_SECONDS
        failed_start: Exit | None = None
        while True:
            started = time.monotonic()
            ending = failed_start or self._process.wait()
            if ending is None or self._stopping.is_set():
                return
            if time.monotonic() - started >= STABLE_SECONDS:
                delay = FIRST_DELAY_SECONDS
            will_restart = self._restarts and not ending.is_final
            self._report(ending, delay if will_restart else None)
            if not will_restart or self._stopping.wait(delay):
                return
            delay = min(2 * delay, LONGEST_DELAY_SECONDS)
            failed_start = self._restart()

    def _restart(self) -> Exit | None:
        """Start the member's process again; return the reason if that is impossible."""
        with self._restarting:
            try:
                if not self._stopping.is_set():
                    self._process.start()
            except (StartError, OSError) as error:
                return Exit(str(error))
        return None

    def _report(self, ending: Exit, delay: float | None) -> None:
        plan = "is not restarted" if delay is None else f"is restarted in {delay:g} s"
        directory = self._process.data_dir
        log.error("the member in %s ended, and %s: %s", directory, plan, ending.reason)
        if self._on_exit is not None:
            try:
                self._on_exit(ending)
            except Exception:
                log.exception("on_exit of the member in %s failed", directory)
