"""The zeros that a real file writes ahead into allocated space, to make syncs cheap."""

import os
import random

import pytest

from kvdb.core.wal.filesystem import (
    SHORT_WRITE_BYTES,
    ZEROS_AHEAD_BYTES,
    RealFileSystem,
)
from tests.core.wal.disk import AtOnce


@pytest.fixture
def file(tmp_path):
    opened = RealFileSystem(AtOnce()).open(str(tmp_path / "file"))
    yield opened
    opened.close()


def test_only_a_short_write_into_unwritten_space_is_followed_by_zeros(
    file, monkeypatch
):
    file.allocate(4 * ZEROS_AHEAD_BYTES)
    lengths, pwrite = [], os.pwrite

    def counted(descriptor, data, offset):
        lengths.append(len(data))
        return pwrite(descriptor, data, offset)

    monkeypatch.setattr(os, "pwrite", counted)
    file.write(0, b"a")
    file.write(1, b"b")
    file.write(2 * ZEROS_AHEAD_BYTES, bytes(SHORT_WRITE_BYTES + 1))
    assert lengths == [1 + ZEROS_AHEAD_BYTES, 1, SHORT_WRITE_BYTES + 1]


@pytest.mark.parametrize("seed", range(10))
def test_the_zeros_never_change_the_content_or_size(file, seed):
    rng, model = random.Random(seed), bytearray()
    for _ in range(40):
        place, choice = rng.randrange(4 * ZEROS_AHEAD_BYTES) + 1, rng.random()
        if choice < 0.25:
            file.allocate(place)
            model = model.ljust(place, b"\0")
        elif choice < 0.35:
            file.truncate(place)
            model = model.ljust(place, b"\0")[:place]
        else:
            data = rng.randbytes(rng.choice([1, 2000, 2 * SHORT_WRITE_BYTES]))
            file.write(place, data)
            model = model.ljust(place, b"\0")
            model[place : place + len(data)] = data
        assert file.read(0, file.size()) == model
