"""The tests of a store, for each of its engines."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.store.commands import (
    Command,
    Outcome,
    OutcomeStatus,
)
from kvdb.core.store.engine.base import Engines
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import RealFileSystem
from tests.core.wal.disk import AtOnce
from tests.support.entries import bootstrap, do


class StoreTestCase(SynchronousTestCase):
    """A store with one bootstrapped member."""

    def setUp(self) -> None:
        self.engines = self.make_engines()
        self.store = Store.open(self.engines)
        self.addCleanup(self.close)
        bootstrap(self.store)

    def close(self) -> None:
        self.store.close()

    def make_engines(self) -> Engines:
        """A new directory of in-memory engines."""
        return MemoryEngines()

    def do(self, *commands: Command) -> list[Outcome]:
        return do(self.store, *commands)

    def one(self, command: Command) -> tuple[OutcomeStatus, int]:
        [outcome] = self.do(command)
        return outcome.status, outcome.revision

    def keys(self, prefix: bytes) -> list[bytes]:
        high = prefix[:-1] + bytes([prefix[-1] + 1])
        return [key for key, _ in self.store.engine.scan(prefix, high)]

    def reopen(self) -> None:
        self.store.close()
        self.store = Store.open(self.engines)


class OnRocks(StoreTestCase):
    """The same tests on RocksDB; list it before the suite in the bases."""

    def make_engines(self) -> Engines:
        return RocksEngines(RealFileSystem(AtOnce()), self.mktemp())

    def reopen(self) -> None:
        # Its own log is disabled; the Raft log has what is not flushed.
        self.store.engine.flush()
        super().reopen()
