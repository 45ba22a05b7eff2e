"""
Reloading of files that an operator changes while the member runs: certificates, keys,
the access file.

Each `Reloadable` is loaded again when one of its files changes.  If a new file is
invalid, that is logged once, and the previous value stays in effect.

Rules: a value is replaced as a whole or not at all; nothing here interprets the content
of a file.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Generic, Protocol, TypeVar

from attrs import define, field
from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.core.threads import NoThread

log = Logger(namespace="kvdb.tls")

RELOAD_SECONDS: Final = 5.0
"""The time between two checks whether certificates, keys or the access file changed."""

MAX_FILE_BYTES: Final = 1 << 20
"""Maximum size of a file with certificates or a key."""

MAX_ACCESS_FILE_BYTES: Final = 8 << 20
"""
The maximum size of the access file.  It allows more than 800 bytes for each user when
the file has the maximum number of users.
"""

Read = TypeVar("Read")


class InvalidFile(Exception):
    """
    A certificate, key or access file is unusable; the message has the option and the
    reason.
    """


class Files(Protocol):
    """
    Reads certificates, keys and the access file.  The calls block, which is acceptable
    because these files are small, and on a disk that is rarely slow.
    """

    def stamp(self, path: str) -> object:
        """
        Return a value that changes whenever the file at `path` changes.

        @raise OSError: it is missing.
        """

    def read(self, path: str) -> bytes:
        """
        Return the content of the file at `path`.

        @raise OSError: it cannot be read.
        """


class RealFiles:
    """Reads certificates, keys and the access file from this machine's file system."""

    def stamp(self, path: str) -> object:
        found = os.stat(path)
        return found.st_mtime_ns, found.st_size, found.st_ino

    def read(self, path: str) -> bytes:
        with Path(path).open("rb") as file:
            return file.read(MAX_ACCESS_FILE_BYTES + 1)  # the highest of the limits


def read_file(
    files: Files, path: str, option: str, limit: int = MAX_FILE_BYTES
) -> bytes:
    """
    Read the file at `path`, which the user has named in the option `option`.

    @raise InvalidFile: the file cannot be read, or is longer than `limit` bytes.
    """
    try:
        data = files.read(path)
    except OSError as error:
        why = error.strerror or str(error)
        raise InvalidFile(f"{option}: {path} cannot be read ({why})") from None
    if len(data) > limit:
        raise InvalidFile(f"{option}: {path} is longer than {limit} bytes")
    return data


@define(slots=True, eq=False)
class Reloadable(Generic[Read]):
    """
    A value loaded from files, and reloaded when they change.

    @ivar what: its name in the log.
    @ivar load: loads it; raises `InvalidFile`.
    @ivar value: the newest valid one.
    @ivar problem: why the current files are invalid; empty if they are valid.
    @ivar changed: called with each new value.
    @ivar run: calls `load` for a reload; in a thread, if that may take long.  Only one
        such call is in flight at a time, so an older value never replaces a newer one.
    """

    what: str
    paths: Sequence[str]
    files: Files
    load: Callable[[], Read]
    value: Read = field(init=False)
    problem: str = ""
    changed: Callable[[Read], None] | None = None
    run: Callable[[Callable[[], Any]], Deferred[Any]] = maybeDeferred
    _stamp: object = None
    _is_loading: bool = False

    def __attrs_post_init__(self) -> None:
        self._stamp = self._stamps()
        self.value = self.load()

    def check(self, even_if_unchanged: bool = False) -> None:
        """
        Reload the value if its files have changed, or if `even_if_unchanged` is set.
        """
        if self._is_loading:
            if even_if_unchanged:
                self._stamp = None  # makes the check after this load reload them
            return
        stamp = self._stamps()
        if stamp == self._stamp and not even_if_unchanged:
            return
        self._stamp = stamp
        self._is_loading = True
        loading = self.run(self.load).addCallbacks(self._loaded, self._load_failed)
        loading.addBoth(self._finished)

    def _finished(self, failure: Failure | None) -> None:
        if failure is not None:
            log.failure("cannot reload {what}", failure, what=self.what)
        self._is_loading = False
        if self._stamp is None:
            self.check()

    def _load_failed(self, failure: Failure) -> None:
        if failure.check(NoThread):
            # It equals no stamp, so the next periodic check loads the files.  Otherwise
            # rights that the operator has withdrawn would stay in effect.
            self._stamp = object()
            log.warn("cannot reload {what}: {why}", what=self.what, why=failure.value)
            return
        failure.trap(InvalidFile)
        self.problem = f"{failure.value}; the previous version stays in effect"
        log.error("{problem}", problem=self.problem)

    def _loaded(self, value: Read) -> None:
        self.value = value
        self.problem = ""
        log.info("reloaded {what}", what=self.what)
        if self.changed is not None:
            self.changed(self.value)

    def _stamps(self) -> object:
        stamps = []
        for path in self.paths:
            try:
                stamps.append(self.files.stamp(path))
            except OSError as error:
                stamps.append(error.errno)
        return stamps


class ReloadService(Service):
    """
    The service that reloads changed certificates, keys and access rules, by checking
    their files every `RELOAD_SECONDS`.

    @param checked: called after each periodic check.
    """

    def __init__(
        self,
        clock: IReactorTime,
        things: Sequence[Reloadable[object]],
        checked: Callable[[], None] = lambda: None,
    ) -> None:
        self._checked = checked
        self._clock = clock
        self._reloadables = things
        self._call: IDelayedCall | None = None

    def startService(self) -> None:
        """Start the periodic check for changed files."""
        super().startService()
        self._schedule_check()

    def stopService(self) -> None:
        """Stop the periodic check for changed files."""
        super().stopService()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def read_all(self) -> None:
        """
        Reload all files now, even unchanged ones, as an operator requests by SIGHUP.
        """
        if self.running:
            for thing in self._reloadables:
                thing.check(even_if_unchanged=True)

    def _schedule_check(self) -> None:
        self._call = self._clock.callLater(RELOAD_SECONDS, self._check_all)

    def _check_all(self) -> None:
        for thing in self._reloadables:
            thing.check()
        self._schedule_check()
        self._checked()
