"""
All arguments of all calls are validated before anything is sent.

The table below has an entry for each parameter: a new parameter without an entry fails
the test.
"""

from __future__ import annotations

import inspect
import io
import math
from collections.abc import Callable
from datetime import datetime
from enum import Enum
from typing import Any, Final

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import Clock

from kvdb.client import Client, txn
from kvdb.client.arguments import key_of, number, value_bytes
from kvdb.client.listing import Listing
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.testing import FakeCluster

NO_PREFIXES: Final = (5, 5.0, True, [47, 97], {"/a": 1}, "/\ud800")
NO_KEYS: Final = (*NO_PREFIXES, "", b"")
NO_FLAGS: Final[tuple[Any, ...]] = (0, 1, "true", "", [])
NO_NUMBERS: Final = (-1, 2**63, True, 1.0, math.nan, "1", b"1")
NO_TEXTS: Final = (5, b"text", ["text"], "\ud800")
NO_SECONDS: Final = (0, -1, 10**400, math.nan, math.inf, -math.inf, True, "1", None)

WRONG: Final[dict[str, tuple[Any, ...]]] = {
    "key": (*NO_KEYS, None),
    "value": (5, 0, None, "\ud800", True, 5.0, [1, 2], {}, (1,), range(3)),
    "default": (5, False, [], "\ud800"),
    "prefix": NO_PREFIXES,
    "start": NO_PREFIXES,
    "delimiter": NO_PREFIXES,
    "stale": (*NO_FLAGS, None),
    "allow_stale": (*NO_FLAGS, None),
    "keys_only": (*NO_FLAGS, None),
    "if_present": (*NO_FLAGS, None),
    "keep_lease": (*NO_FLAGS, None),
    "previous": (*NO_FLAGS, None),
    "of_leader": (*NO_FLAGS, None),
    "reverse": (*NO_FLAGS, None),
    "ordered": (*NO_FLAGS, None),
    "shared": (*NO_FLAGS, None),
    "learner": (*NO_FLAGS, None),
    "advance": (*NO_FLAGS, None),
    "revision": NO_NUMBERS,
    "if_revision": NO_NUMBERS,
    "since": NO_NUMBERS,
    "page_keys": (*NO_NUMBERS, 0, 1001, None),
    "depth": (*NO_NUMBERS, 0, 5, None),
    "rows": (*NO_NUMBERS, 0, 101, None),
    "node": (*NO_NUMBERS, 0, None),
    "to": (*NO_NUMBERS, 0),
    "url": (*NO_TEXTS, None),
    "ttl": (*NO_NUMBERS, 0, 9_000_000_001),
    "lease": (*NO_TEXTS, "", "0", "x", "1" * 17, "-1"),
    "seconds": NO_SECONDS,
    "name": (*NO_KEYS, None),
    "compares": (5, None, "/a", [5], [txn.Compare("/a")], [txn.Get("/a")]),
    "then": (5, None, "/a", ["/a"], [txn.Put("", b"")], [txn.Compare("/a")]),
    "otherwise": (5, None, {"/a": 1}, [txn.Delete("/a", prefix="/b")]),
    "document": (5, None, "{}", [], {"then": b"bytes"}),
    "idempotency_key": (*NO_TEXTS, "", "é", "a\n", "k" * 255),
    "endpoint": (*NO_TEXTS, "", "ftp://a:1", "http://", "http://u:p@a:1", "a b"),
    "file": (None, 5, "path", b""),
    "progress": (None, 5, "text"),
    "function": (None, 5, "text"),
    "decode": (5, "utf-8"),
    "on_change": (5, "text"),
    "holders": (*NO_NUMBERS, 0, None),
    "before": NO_NUMBERS,
    "page_changes": (*NO_NUMBERS, 0, 1001, None),
    "time": (-1, math.nan, math.inf, True, "1", None, datetime(2026, 1, 1)),
    "path": (*NO_TEXTS, None, ""),
    "fields": (5, None, "{}", [], {"key": object()}),
    "effect": (5, None, "twice"),
    # Parameters of the constructor.
    "endpoints": (5, b"http://a:1", [], [b"http://a:1"], [5], "", None, "ftp://a:1"),
    "spread": (*NO_FLAGS, None),
    "identity": (5, ["me"]),
    "tls": (True, "ca.pem", 5),
    "timeout": NO_SECONDS,
    "attempt_timeout": NO_SECONDS,
    "token": (*NO_TEXTS, "", "a b", "é", "a\n"),
    "user": (*NO_TEXTS, "a:b", "a"),
    "password": (*NO_TEXTS, "secret"),
    "profile": (5, b"profile.toml", ["profile.toml"], "/no/such/profile.toml"),
    "entropy": (None, 5, b"random"),
}

RIGHT: Final[dict[str, Any]] = {
    "key": "/k",
    "value": b"v",
    "revision": 1,
    "node": 4,
    "url": "http://10.0.0.4:1",
    "file": io.BytesIO(),
    "endpoints": "http://a:1",
    "prefix": "/p",
    "ttl": 5,
    "lease": "2a",
    "seconds": 1.0,
    "name": "/n",
    "document": {},
    "function": print,
    "holders": 2,
    "time": 1.0,
    "path": "auth/user/list",
    "fields": {},
    "reactor": Clock(),
}
"""For required parameters."""

ABOUT_OTHERS: Final = {"reactor", "agent", "self"}
"""Passed to Twisted, which validates them."""

METHODS: Final[dict[str, Callable[..., Any]]] = {
    name: method
    for name, method in inspect.getmembers(Client, inspect.isfunction)
    if not name.startswith("_")
}


def cases(method: Callable[..., Any]) -> list[tuple[str, Any]]:
    """Each parameter with each invalid value; None for optional ones."""
    return [
        (name, value)
        for name, parameter in inspect.signature(method).parameters.items()
        if name not in ABOUT_OTHERS
        for value in WRONG[name]
        if value is not None or parameter.default is not None
    ]


def given_rightly(method: Callable[..., Any]) -> dict[str, Any]:
    """Valid values of the required parameters."""
    return {
        name: RIGHT[name]
        for name, parameter in inspect.signature(method).parameters.items()
        if parameter.default is inspect.Parameter.empty and name != "self"
    }


@pytest.mark.parametrize("name", sorted(METHODS))
def test_invalid_arguments_are_not_sent(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeCluster()
    client = cluster.client()
    asked: list[Any] = []

    def ask(*words: Any) -> Any:
        asked.append(words)
        raise AssertionError(f"{name} was sent")

    monkeypatch.setattr(HTTPTransport, "start", ask)
    monkeypatch.setattr(HTTPTransport, "start_stream", ask)

    async def call(**words: Any) -> None:
        found = getattr(client, name)(**words)
        if isinstance(found, Listing):
            async for _ in found:
                pass
        elif inspect.isawaitable(found):
            await found

    method = METHODS[name]
    for parameter, value in cases(method):
        words = {**given_rightly(method), parameter: value}
        with pytest.raises((TypeError, ValueError)):
            cluster.run(call(**words))
    assert asked == []


@pytest.mark.parametrize(("name", "value"), cases(Client.__init__))
def test_invalid_arguments_of_the_constructor(name: str, value: Any) -> None:
    words = {"reactor": RIGHT["reactor"], "endpoints": RIGHT["endpoints"], name: value}
    with pytest.raises((TypeError, ValueError)):
        Client(**words)


def test_every_parameter_is_covered() -> None:
    methods: list[Callable[..., Any]] = [*METHODS.values(), Client.__init__]
    names = {n for m in methods for n in inspect.signature(m).parameters}
    assert names - ABOUT_OTHERS == set(WRONG)


@given(st.binary(max_size=20))
def test_bytes_like_values_are_accepted(data: bytes) -> None:
    for value in (data, bytearray(data), memoryview(data)):
        assert value_bytes(value) == data
        assert key_of("key", b"/" + bytes(value)) == b"/" + data


@given(st.integers() | st.floats() | st.lists(st.integers(0, 255)))
def test_other_types_of_values_are_refused(value: Any) -> None:
    with pytest.raises(TypeError, match="value: requires bytes or str"):
        value_bytes(value)


def test_numeric_parameters() -> None:
    class Revision(int, Enum):
        FIRST = 1

    assert str(number("revision", Revision.FIRST, 1)) == "1"


def test_errors_contain_no_password() -> None:
    with pytest.raises(ValueError, match=r"^password: cannot be encoded") as caught:
        Client(Clock(), "a:1", user="a", password="hidden\ud800")
    assert "hidden" not in repr(caught.value)


def test_text_keys_are_encoded_as_utf_8() -> None:
    assert key_of("key", "/schlüssel") == "/schlüssel".encode()


@pytest.mark.parametrize(
    "text", ["a:1, b:2", "a:1 , b:2", "a:1 b:2", '"a:1 http://b:2"']
)
def test_endpoints_with_spaces(text):
    assert list(FakeCluster().client(text).endpoints) == ["http://a:1", "http://b:2"]


@pytest.mark.parametrize("text", ["10.0.1", "http://1.12380:1"])
def test_an_address_that_lacks_a_number(text):
    with pytest.raises(ValueError, match="four numbers"):
        FakeCluster().client(text)
