"""A store that cannot be opened is released, while its error is still kept."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvdb.core.store.commands import Member
from kvdb.core.store.engine.base import EngineCorrupt
from kvdb.core.store.engine.rocks import RocksEngine, RocksEngines
from kvdb.core.store.opening import released_on_error
from kvdb.core.store.store import Store
from kvdb.tools.offline.files import real_filesystem


def engines(path: Path) -> RocksEngines:
    return RocksEngines(real_filesystem(), str(path))


def test_a_corrupt_block_is_reported_at_every_attempt(tmp_path: Path) -> None:
    store = Store.open(engines(tmp_path))
    store.bootstrap(7, [Member(1, "http://127.0.0.1:1")])
    # The damaged block is then one that a scan reads first, and not a lookup.
    store.engine.write({b"a%04d" % n: b"%d" % n * 30 for n in range(1000)})
    store.close()
    table = max(tmp_path.glob("*/*.sst"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    content[10] ^= 1
    table.write_bytes(content)
    kept = []
    for _ in range(2):
        with pytest.raises(EngineCorrupt, match="checksum mismatch") as raised:
            Store.open(engines(tmp_path))
        kept.append(raised.value)


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_any_error_in_a_scan_releases_the_engine(
    tmp_path: Path, is_wrapped: bool
) -> None:
    engine = RocksEngine(str(tmp_path))
    engine.write({b"a": b"1", b"b": b"2"})

    def decode() -> None:
        records = engine.scan(b"a", b"z")
        raise ValueError(next(records))

    def load() -> None:
        try:
            decode()
        except ValueError as error:
            if is_wrapped:
                raise ValueError("cannot load") from error
            raise

    with pytest.raises(ValueError) as raised, released_on_error(engine):
        load()
    again = RocksEngine(str(tmp_path))
    assert again.get(b"b") == b"2"
    again.close()
    assert raised.value.__traceback__ is not None
