"""Keys and values arrive as they were given."""

import posixpath
from itertools import product

import pytest

from kvdb.api.rest.parsing import key_of, target_path
from kvdb.client.errors import NotFound
from kvdb.client.network.addresses import key_path
from kvdb.client.network.events import MAX_EVENT_BYTES
from kvdb.client.testing import FakeCluster
from kvdb.client.txn import Get, Put
from kvdb.common.api_limits import MAX_VALUE_BYTES


def test_cleaning_a_path_does_not_change_its_key() -> None:
    for length in range(1, 6):
        for parts in product((b"/", b".", b"a", b"%2F"), repeat=length):
            key = b"".join(parts)
            if key not in (b".", b".."):  # they have no slash to encode
                path = key_path(key).encode()
                cleaned = posixpath.normpath(path)
                if path.endswith(b"/"):  # proxies keep it (RFC 3986, section 5.2.4)
                    cleaned = cleaned.removesuffix(b"/") + b"/"
                assert key_of(target_path(cleaned), 100) == key


@pytest.mark.parametrize("key", ["/", "/a/b", "/a/.b/c..", "/a/.../b", "a/b"])
def test_other_keys_keep_their_slashes(key: str) -> None:
    assert key_path(key).removeprefix("/_/key/") == key


@pytest.mark.parametrize(
    "name",
    [
        "/a/b",
        "a",
        "/3",
        "/_",
        "/_/kv",
        "/v3",
        "/health",
        "/metrics",
        "/version",
        "/livez",
    ],
)
def test_a_final_slash_is_sent_plain_and_belongs_to_the_key(name: str) -> None:
    cluster, key = FakeCluster(1), name + "/"
    client = cluster.client()
    assert key_path(key).endswith(key)
    cluster.run(client.put(key, b"value"))
    assert cluster.run(client.get(key)).value == b"value"
    with pytest.raises(NotFound):
        cluster.run(client.get(name))


@pytest.mark.parametrize("character", ["я", "😀", "\x01", '"'])
def test_a_transaction_takes_the_largest_value_of_any_text(character: str) -> None:
    cluster = FakeCluster(1)
    client = cluster.client()
    value = character.encode() * ((1 << 20) // len(character.encode()))
    cluster.run(client.txn([], [Put("/a/../b", value)], []))
    assert cluster.run(client.get("/a/../b")).value == value


def test_a_queue_takes_as_much_text_as_bytes() -> None:
    cluster = FakeCluster(1)
    queue, text = cluster.client().queue("/jobs"), "я" * 400_000

    async def put_and_take() -> bytes:
        await queue.put(text)
        job = await queue.claim()
        assert job is not None
        async with job:
            return bytes(job.value)

    assert cluster.run(put_and_take()) == text.encode()


def test_a_transaction_takes_the_most_keys_of_control_characters() -> None:
    cluster = FakeCluster(1)
    gets = [Get(b"\x01" * 4000 + b"%d" % number) for number in range(128)]
    assert len(cluster.run(cluster.client().txn([], gets)).results) == len(gets)


def test_an_event_has_room_for_two_values_of_control_characters() -> None:
    assert 2 * len(rb"\u0001") * MAX_VALUE_BYTES < MAX_EVENT_BYTES
