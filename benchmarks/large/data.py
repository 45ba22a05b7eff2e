"""
The keys of the suite large.  They follow from their numbers, so a store is written
without a cluster, and a restored one is compared without keeping a copy.
"""

from __future__ import annotations

import base64
import random
from collections.abc import Iterator
from itertools import islice, zip_longest
from pathlib import Path
from typing import Final

from attrs import frozen

from benchmarks.process import Failed
from benchmarks.systems.base import Tell
from kvdb.common.key_range import with_prefix
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.engine.base import Pair
from kvdb.tools.offline.directory import read_engine, real_disk
from kvdb.tools.offline.restore import write_pairs

PREFIX: Final = "/app/data/"
FIRST_FIFTH: Final = f"{PREFIX}0/"
RANGE_OF_ALL: Final = {
    "key": base64.b64encode(PREFIX.encode()).decode(),
    "range_end": base64.b64encode(PREFIX[:-1].encode() + b"0").decode(),
}
"""The keys under `PREFIX`, as etcd's JSON API names them."""

NOISE_BYTES: Final = 8 << 20
"""Values are cut from so many random bytes, which is far more than any compressed block
of the store holds."""

BATCH_BYTES: Final = 1 << 20
OVERHEAD_BYTES: Final = 60
"""About what a key and its record take beside the value."""


@frozen(slots=True)
class Data:
    """A number of keys under `PREFIX`, in five folders, with incompressible values."""

    keys: int
    value_bytes: int

    @property
    def size_bytes(self) -> int:
        """About the size of a store with these keys."""
        return self.keys * (self.value_bytes + OVERHEAD_BYTES)

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys in order, with their values."""
        size = self.value_bytes
        noise = random.Random(0).randbytes(NOISE_BYTES + size)
        for number in range(self.keys):
            at = number * size % NOISE_BYTES
            key = b"%s%d/item-%09d" % (PREFIX.encode(), 5 * number // self.keys, number)
            yield key, noise[at : at + size]

    def _pairs(self) -> Iterator[Pair]:
        """Yield the keys as the storage engine holds them."""
        for number, (key, value) in enumerate(self.items()):
            # The factor scatters the revisions, as if the keys had come in any order.
            revision = 1 + number * 2654435761 % self.keys
            yield b"k" + key, RECORD.pack(revision, revision, 1, 0) + value

    def write_store(self, path: Path, tell: Tell) -> None:
        """Create a store with these keys, as a restore does.  It has no members yet."""
        engine, pairs = real_disk().engines(str(path)).open(), self._pairs()
        step = max(1, BATCH_BYTES // (self.value_bytes + OVERHEAD_BYTES))
        try:
            while batch := list(islice(pairs, step)):
                write_pairs(engine, batch)
                tell(len(batch))
            engine.flush()
        finally:
            engine.close()

    def compare(self, directory: Path) -> None:
        """
        Check that a data directory has exactly these keys under `PREFIX`.

        @raise Failed: a key, a value or a revision differs.
        """
        names = with_prefix(b"k" + PREFIX.encode())
        assert names.high is not None, "the prefix has no end"
        with read_engine(str(directory)) as engine:
            found = engine.scan(names.low, names.high)
            for pair, wanted in zip_longest(found, self._pairs()):
                if pair != wanted:
                    key = (pair or wanted)[0][1:].decode()
                    raise Failed(f"{directory.name} differs from the original at {key}")
