"""
The storage of a continuous backup, which can be slow, fail and lose objects.

Rule: all requests of one call of a `Place` run in one event.  The call and its result
are delayed separately, so a member may end after its upload and never learn of it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvdb.core.backup.place import MemberNotes, Place
from kvdb.core.backup.storage.interface import MissingObject, StorageError
from kvdb.core.node.backup.place_destination import PlaceDestination

URL: Final = "simulated://backup"


@define(slots=True, eq=False)
class SimulatedStorage:
    """
    Implements `Storage` in memory.

    @ivar check_seconds: how often the members check for another writer.
    @ivar failures: the share of requests that fail, before or after they take effect.
    @ivar delay: the longest time that a call or its result travels, in seconds.
    """

    random: Random
    objects: dict[str, bytes] = field(factory=dict)
    check_seconds: float = 0.0
    failures: float = 0.0
    delay: float = 0.02
    url: str = URL

    def destination(self, clock: IReactorTime, notes: MemberNotes) -> PlaceDestination:
        """Connect a member's process, whose calls end with the timers of `clock`."""
        run = partial(self._run, clock)
        return PlaceDestination(Place(self, notes), self.check_seconds, run)

    def _run(self, clock: IReactorTime, work: Callable[[], Any]) -> Deferred[Any]:
        def later(then: Callable[[], Any]) -> Deferred[Any]:
            return deferLater(clock, self.delay * self.random.random(), then)

        return later(work).addBoth(lambda result: later(lambda: result))

    def _may_fail(self) -> None:
        if self.failures and self.random.random() < self.failures:
            raise StorageError(f"{self.url} does not respond")

    def put(self, name: str, data: bytes) -> None:
        self._may_fail()
        self.objects[name] = data
        self._may_fail()

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        self.put(name, b"".join(pieces))

    def get(self, name: str) -> bytes:
        self._may_fail()
        if name not in self.objects:
            raise MissingObject(f"{self.url}/{name} is missing")
        return self.objects[name]

    def stream(self, name: str) -> Iterator[bytes]:
        yield self.get(name)

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        self._may_fail()
        for name, data in sorted(self.objects.items()):
            if name.startswith(f"{folder}/") and name > after:
                yield name, len(data)

    def delete(self, names: Sequence[str]) -> None:
        for name in self.random.sample(names, len(names)):
            self._may_fail()
            self.objects.pop(name, None)
