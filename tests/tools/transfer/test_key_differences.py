"""The merge of two sorted streams agrees with a comparison of two dictionaries."""

from __future__ import annotations

import random

import pytest

from kvdb.client.model import KeyValue
from kvdb.tools.transfer import sorted_keys as sorting
from kvdb.tools.transfer.key_differences import Kind, differences
from kvdb.tools.transfer.key_source import SourceKey

KEYS = [b"\0", b"a", b"a\0", b"a/", b"ab", b"b", b"\x80", b"\xff", b"\xff\xff"]


@pytest.mark.parametrize("seed", range(50))
def test_every_key_is_yielded_once_with_at_most_one_read_ahead(seed):
    dice = random.Random(seed)
    there, here = (
        {key: dice.choice([b"", b"1"]) for key in dice.sample(KEYS, dice.randrange(10))}
        for _ in range(2)
    )
    found, read = [], set()

    async def stream(records):
        for record in sorted(records, key=lambda one: one.key):
            read.add(record.key)
            yield record

    async def merge():
        source = stream(SourceKey(*one, False) for one in there.items())
        target = stream(KeyValue(*one, 1, 1, 1) for one in here.items())
        async for one in differences(source, target):
            found.append((one.key, one.kind))
            assert len(read) <= len(found) + 2

    def kind(key):
        if key in there and key in here:
            return Kind.SAME if there[key] == here[key] else Kind.CHANGED
        return Kind.MISSING if key in there else Kind.SURPLUS

    with pytest.raises(StopIteration):
        merge().send(None)
    assert found == [(key, kind(key)) for key in sorted(there | here)]


def test_more_keys_than_the_cache_holds_are_sorted_by_their_bytes(monkeypatch):
    monkeypatch.setattr(sorting, "SORT_CACHE_BYTES", 64 << 10)
    dice, wanted = random.Random(1), {}
    with sorting.sorted_keys() as keys:
        for _ in range(3000):
            key = dice.choice(KEYS) + dice.randbytes(dice.randrange(2))
            if dice.random() < 0.2:
                keys.discard(key)
                wanted.pop(key, None)
            else:
                wanted[key] = SourceKey(key, dice.randbytes(500), dice.random() < 0.5)
                keys.put(wanted[key])
        assert len(keys) == len(wanted)
        assert list(keys) == [wanted[key] for key in sorted(wanted)]
