"""What the asyncio client and the blocking client have in common."""

from __future__ import annotations

import inspect
from typing import Any

import pytest

from kvdb.client import Client, aio, sync
from kvdb.client.settings import Settings

KINDS = pytest.mark.parametrize("kind", [aio.Client, sync.Client])


def public(kind: type) -> dict[str, Any]:
    return {
        name: inspect.signature(value).parameters
        for name, value in inspect.getmembers(kind, callable)
        if not name.startswith("_")
    }


@KINDS
def test_the_methods_are_those_of_the_twisted_client(kind: type) -> None:
    assert public(kind) == public(Client)


@KINDS
def test_settings_are_checked_at_once(kind: type[Settings]) -> None:
    client = kind(url for url in ["127.0.0.1:1", "http://127.0.0.1:2"])
    assert client.endpoints == ("http://127.0.0.1:1", "http://127.0.0.1:2")
    assert client.new_idempotency_key() != client.new_idempotency_key()
    with pytest.raises(ValueError, match="timeout"):
        kind("http://127.0.0.1:1", timeout=-1)
    with pytest.raises(ValueError, match="endpoint"):
        kind("ftp://127.0.0.1:1")
