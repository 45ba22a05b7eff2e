"""The table of all kinds of pairs."""

from __future__ import annotations

import re
from importlib import import_module
from itertools import permutations
from pathlib import Path

import pytest

from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.pair_kinds import KINDS, kind_of
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import StoreFormatError
from tests.support.entries import bootstrap

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "formats.md"


def section(heading: str) -> str:
    return PAGE.read_text().split(f"# {heading}\n")[1].split("\n#")[0]


def test_a_pair_is_of_one_kind() -> None:
    for one, other in permutations(KINDS, 2):
        if (one.prefix, other.prefix) != (b"mih", b"mi"):
            assert not one.prefix.startswith(other.prefix)
        assert one.name != other.name
    for kind in KINDS:
        assert kind_of(kind.prefix + b"x") is kind


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_the_owner_describes_its_pairs(kind: object) -> None:
    assert f"``{kind.prefix.decode()}``" in str(import_module(kind.owner).__doc__)


def test_the_manual_has_the_same_kinds() -> None:
    """And says the same of what a new cluster takes over."""
    table = re.findall(r"^\| `([a-z]+)`[^|]*\|[^|]*\| (\w+)", section("Engine"), re.M)
    described = {prefix.encode(): word for prefix, word in table}
    assert described == {
        kind.prefix: "no" if kind.taken_over is None else "yes" for kind in KINDS
    }


def test_the_manual_lists_every_command_in_order() -> None:
    rows = re.findall(r"^\| (\d+) \| ([A-Z_]+) \|", section("Commands"), re.M)
    assert rows == [(str(kind.value), kind.name) for kind in sorted(CommandType)]


@pytest.mark.parametrize("key", [b"", b"M", b"g1", b"m", b"mb", b"mz", b"z"])
def test_a_store_with_unknown_pairs_is_refused(key: bytes) -> None:
    engines = MemoryEngines()
    store = Store.open(engines)
    bootstrap(store)
    engines.open().write({key: b"?"})
    with pytest.raises(StoreFormatError, match="does not know: start a later release"):
        Store.open(engines)
    with pytest.raises(StoreFormatError, match="start a later release"):
        store.digest()
    receiver = store.receive_snapshot()
    for chunk in store.open_snapshot().chunks():
        receiver.write(chunk)
    receiver.finish()
    with pytest.raises(StoreFormatError, match="start a later release"):
        store.install(receiver)
