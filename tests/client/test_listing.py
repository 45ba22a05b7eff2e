"""Listings of one level, with a `delimiter`."""

import asyncio
from random import Random

import pytest

from kvdb.client import FoldedPrefix, txn
from kvdb.client.aio.testing import FakeCluster as AsyncioCluster
from kvdb.client.sync.testing import FakeCluster as BlockingCluster
from kvdb.client.testing import FakeCluster

# More than two pages, in which keys and prefixes alternate.
KEYS = [b"/d/%03d" % n + (b"/x" if n % 2 else b"") for n in range(250)]
LEVEL = [key.removesuffix(b"x") for key in KEYS]
WRITES = [[txn.Put(key, "v") for key in KEYS[n::2]] for n in (0, 1)]


async def level_of(client):
    for writes in WRITES:
        await client.txn([], writes)
    return [item.key async for item in client.list("/d/", delimiter="/")]


def test_the_twisted_client():
    cluster = FakeCluster()
    assert cluster.run(level_of(cluster.client())) == LEVEL


def test_the_asyncio_client():
    async def main():
        async with AsyncioCluster() as cluster, cluster.client() as client:
            return await level_of(client)

    assert asyncio.run(main()) == LEVEL


def test_the_blocking_client():
    with BlockingCluster().client() as client:
        first, _ = [client.txn([], writes).revision for writes in WRITES]
        items = list(client.list("/d/", delimiter="/"))
        assert [item.key for item in items] == LEVEL
        assert (items[0].value, items[1]) == (b"v", FoldedPrefix(b"/d/001/", 1))
        past = client.list("/d/", delimiter="/", revision=first, keys_only=True)
        assert [(one.key, one.value) for one in past] == [(k, None) for k in KEYS[::2]]
        assert "prefixes" not in repr(next(client.pages("/d/")))
        assert "/d/001/" in repr(next(client.pages("/d/", delimiter="/")))


@pytest.mark.parametrize("seed", range(5))
def test_pages_have_each_key_and_prefix_once(seed):
    random = Random(seed)

    def name(least, most):
        return bytes(random.choices(b"a/:\xff", k=random.randint(least, most)))

    keys = sorted({name(1, 5) for _ in range(60)})
    with BlockingCluster().client() as client:
        client.txn([], [txn.Put(key, "") for key in keys])
        for delimiter in b"/", b"::", b"\xff":
            prefix, expected = name(0, 1), {}
            for key in keys:
                if key.startswith(prefix):
                    head, end, _ = key[len(prefix) :].partition(delimiter)
                    child = prefix + head + end
                    expected[child] = expected.get(child, 0) + 1 if end else None
            found = []
            for page in client.pages(prefix, delimiter=delimiter, page_keys=3):
                found += [(entry.key, None) for entry in page.entries]
                found += [(one.prefix, one.count) for one in page.prefixes]
            assert sorted(found) == list(expected.items())
            items = client.list(prefix, delimiter=delimiter)
            assert [item.key for item in items] == list(expected)


def test_what_cannot_be_listed():
    client = FakeCluster().client()
    with pytest.raises(ValueError, match="delimiter and reverse exclude each other"):
        client.list("/", delimiter="/", reverse=True)
    with pytest.raises(ValueError, match="delimiter: is empty"):
        client.list("/", delimiter="")
