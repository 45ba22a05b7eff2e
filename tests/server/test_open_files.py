"""The division of the limit of open files between a member and its clients."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock

from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.server import open_files
from kvdb.server.open_files import (
    FEWEST_STORE_FILES,
    OWN_FILES,
    GuardedFactory,
    reserved_files,
    store_files,
)
from kvdb.tools.offline.files import real_filesystem


def test_a_higher_limit_never_serves_fewer_clients() -> None:
    limits = range(512, 20_000, 16)
    clients = [limit - reserved_files(limit) for limit in limits]
    assert clients == sorted(clients)
    assert all(reserved_files(n) > store_files(n) + OWN_FILES for n in limits)


def test_connections_leave_the_last_descriptors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with open(os.devnull) as file:
        lowest = file.fileno()
    guarded = GuardedFactory(Factory.forProtocol(Protocol), Clock(), last_files=2)
    monkeypatch.setattr(open_files, "file_limit", lambda: lowest + 3)
    assert guarded.buildProtocol(None) is not None
    with open(os.devnull):
        assert guarded.buildProtocol(None) is None
    assert guarded.buildProtocol(None) is not None


@pytest.mark.slow
def test_a_store_of_many_files_keeps_to_its_share(tmp_path: Path) -> None:
    before = len(os.listdir("/dev/fd"))
    engines = RocksEngines(
        real_filesystem(), str(tmp_path), open_files=FEWEST_STORE_FILES
    )
    engine = engines.open()
    try:
        # Files whose keys do not overlap are never merged.
        keys = [b"%04d" % number for number in range(4 * FEWEST_STORE_FILES)]
        for key in keys:
            write = engine.begin_write()
            write.add([(key, key)])
            write.commit()
            engine.flush()
        assert [engine.get(key) for key in keys] == keys
        assert len([*tmp_path.glob("*/*.sst")]) > 2 * FEWEST_STORE_FILES
        # A flush or a compaction may still have a few more open.
        assert len(os.listdir("/dev/fd")) - before <= FEWEST_STORE_FILES + 8
    finally:
        engine.close()
