"""
Kills a process that applies entries, flushes, and installs snapshots, many times::

    python -m tests.core.store.kills --times 2000

Each writer is forked from a parent that has imported everything and opened nothing,
since threads do not survive a fork. It opens the directory left by the previous one,
reports what it found, and writes until it is killed, shortly after a report or while it
opens the directory.

The store must have the state of the entries up to its applied index, which must not be
less than what was reported as durable, and no other directories may remain.

With `--power`, half of the kills also lose unsynced writes.
"""

from __future__ import annotations

import argparse
import os
import select
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final

from attrs import define, field

from kvdb.core.store.engine import rocks
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.snapshots import snapshot
from kvdb.core.store.store import Store
from tests.core.store.power import Power, preload
from tests.core.store.writer import made_entry, open_store
from tests.support.entries import bootstrap

LIVES: Final = 40
"""Kills per directory, to limit its size."""

LONGEST: Final = 0.06
"""Maximum duration of a writer, in seconds."""

OPENING: Final = 0.04
"""Time in seconds within which a writer is killed without waiting for a report."""

RECEIVING: Final = 0.3
"""Maximum time in seconds to wait for a snapshot before the kill."""

SWITCHING: Final = 0.03
"""Time in seconds after a snapshot within which a writer is killed."""


class Wrong(Exception):
    """A store has a wrong state."""


def swept_digest(store: Store) -> str:
    """The digest of the store after all compacted history was removed."""
    while store.compact_slice(1000):
        pass
    return store.digest()


@define(slots=True, eq=False)
class Writer:
    """
    The work of a child.

    @ivar model: the parent's, at or before the state of the directory.
    """

    directory: str
    model: Store
    random: Random
    say: Callable[[str], None]
    store: Store = field(init=False)
    said: int = 0

    def run(self) -> None:
        self.store = open_store(self.directory)
        names = ",".join(sorted(os.listdir(self.directory)))
        applied = self.store.applied_index
        self.say(f"found {applied} {swept_digest(self.store)} {names}")
        if not applied:
            bootstrap(self.store)
        while True:
            self.write()
            if self.random.random() < 0.2:
                self.receive()

    def write(self) -> None:
        """Apply some entries, and check the flush."""
        apply_to(self.store, self.store.applied_index + self.random.randrange(1, 10))
        self.store.compact_slice(20)
        if not self.store.flushing and self.random.random() < 0.1:
            self.store.begin_flush()
        durable = self.store.poll_flush()
        if durable > self.said:
            self.said = durable
            self.say(f"durable {durable}")

    def receive(self) -> None:
        """Receive a snapshot of later entries; some are aborted."""
        behind = self.store.applied_index + self.random.randrange(20, 200)
        if self.model.applied_index < behind:
            apply_to(self.model, behind)
        receiver = self.store.receive_snapshot()
        for chunk in self.model.open_snapshot().chunks():
            receiver.write(chunk)
            if self.store.applied_index + 10 < behind:
                self.write()
            if self.random.random() < 0.01:
                receiver.abort()
                return
        receiver.finish()
        self.say("staged")
        self.store.install(receiver)
        self.said = self.store.poll_flush()
        self.say(f"durable {self.said}")
        self.say("installed")


def listen(readable: int, word: bytes, seconds: float) -> bytes:
    """Read reports up to `word`, or until the timeout."""
    said, end = b"", time.monotonic() + seconds
    while word not in said and (left := end - time.monotonic()) > 0:
        if select.select([readable], [], [], left)[0]:
            more = os.read(readable, 1 << 16)
            if not more:
                break
            said += more
    return said


def apply_to(store: Store, last: int) -> None:
    """Apply all entries up to `last`."""
    while (first := store.applied_index + 1) <= last:  # one call applies only so many
        store.apply([made_entry(index) for index in range(first, last + 1)])


def fork(work: Callable[[Callable[[str], None]], None]) -> tuple[int, int]:
    """Run `work` in a child; return its id, and a file with its reports."""
    readable, writable = os.pipe()
    child = os.fork()
    if child:
        os.close(writable)
        return child, readable
    os.close(readable)
    try:
        work(lambda line: (os.write(writable, line.encode() + b"\n"), None)[1])
    except BaseException:
        os.write(writable, b"failed " + repr(traceback.format_exc()).encode() + b"\n")
    os._exit(1)


@define(slots=True, eq=False)
class Kills:
    """
    Directories, used one after the other, and the expected state of the current one.

    @ivar checked: the number of states checked after a kill.
    @ivar early: the number of writers killed while they opened the directory.
    """

    random: Random
    above: str
    power: Power | None = None
    directory: str = ""
    model: Store = field(init=False)
    durable: int = 0
    kills: int = 0
    checked: int = 0
    early: int = 0
    staged: int = 0
    installed: int = 0
    applied: int = 0
    outages: int = 0

    def begin(self) -> None:
        """Start a new directory."""
        if self.directory:
            shutil.rmtree(self.directory)
        self.directory = f"{self.above}/{self.kills}"
        Path(self.directory).mkdir()
        self.model = Store.open(MemoryEngines())
        bootstrap(self.model)
        self.durable = 0

    def kill(self) -> None:
        """Run and kill one writer."""
        if self.kills % LIVES == 0:
            self.begin()
        seed = self.random.random()
        child, readable = fork(
            lambda say: Writer(self.directory, self.model, Random(seed), say).run()
        )
        said = b""
        chance = self.random.random()
        if chance < 0.2:
            self.early += 1
            time.sleep(self.random.random() * OPENING)
        elif chance < 0.7:
            said = listen(readable, b"\n", 10)
            time.sleep(self.random.random() * LONGEST)
        else:
            said = listen(readable, b"\n", 10)
            said += listen(readable, b"staged\n", RECEIVING)
            time.sleep(self.random.random() * SWITCHING)
        os.kill(child, signal.SIGKILL)
        _, status = os.waitpid(child, 0)
        while more := os.read(readable, 1 << 16):
            said += more
        os.close(readable)
        self.kills += 1
        lines = said.decode().splitlines()
        for line in lines:
            self.heard(line)
        if not os.WIFSIGNALED(status):
            raise Wrong(f"the writer ended by itself: {lines}")
        if self.power is not None and self.random.random() < 0.5:
            self.outages += 1
            if Path(self.directory).exists():
                self.power.lose(self.directory)
        self.staged += lines.count("staged")
        self.installed += lines.count("installed")

    def heard(self, line: str) -> None:
        word, _, rest = line.partition(" ")
        if word == "found":
            applied, digest, names = rest.split(" ")
            self.found(int(applied), digest, names.split(","))
        elif word == "durable":
            self.durable = max(self.durable, int(rest))
        elif word == "failed":
            raise Wrong(rest)

    def found(self, applied: int, digest: str, names: list[str]) -> None:
        """Check what a writer found in its directory."""
        self.checked += 1
        if applied < self.durable:
            raise Wrong(f"{applied} is applied, {self.durable} was durable")
        if len(names) != 2 or names[0] != "CURRENT":
            raise Wrong(f"left are {names}")
        self.durable = applied
        if not applied:
            return
        if applied < self.model.applied_index:
            raise Wrong(f"{applied} is applied, {self.model.applied_index} was found")
        self.applied += applied - self.model.applied_index
        apply_to(self.model, applied)
        if swept_digest(self.model) != digest:
            raise Wrong(f"other content than the entries up to {applied} make")

    @property
    def figures(self) -> str:
        return (
            f"{self.kills} kills, {self.early} of them while opening,"
            f" {self.outages} with what no sync has seen;"
            f" {self.checked} states checked, {self.applied} entries kept,"
            f" {self.staged} snapshots received, {self.installed} installed"
        )


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--times", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--directory", help="where to put stores; a temporary one")
    parser.add_argument("--power", action="store_true", help="lose unsynced writes")
    options = parser.parse_args()
    if options.power:
        preload()
    rocks.CACHE_BYTES = 1 << 20  # type: ignore[misc]
    snapshot.CHUNK_BYTES = 4 << 10  # type: ignore[misc]
    above = options.directory or tempfile.mkdtemp(prefix="kvdb-kills-")
    Path(above).mkdir(parents=True, exist_ok=True)
    kills = Kills(Random(options.seed), above)
    if options.power:
        kills.power = Power(f"{above}/notes", Random(options.seed))
    started = time.monotonic()
    try:
        while kills.kills < options.times:
            kills.kill()
            if kills.kills % 100 == 0:
                print(
                    f"{time.monotonic() - started:.0f} s: {kills.figures}", flush=True
                )
    except Wrong as error:
        print(f"WRONG after {kills.figures}: {error}\nleft in {kills.directory}")
        sys.exit(1)
    print(f"nothing was wrong after {kills.figures}")
    shutil.rmtree(above)


if __name__ == "__main__":
    main()
