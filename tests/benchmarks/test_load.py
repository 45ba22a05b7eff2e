"""The requests of wrk, as a server receives them."""

from __future__ import annotations

import re
from collections import Counter

import pytest
from attrs import evolve

from benchmarks import wrk
from benchmarks.load import Kind, Load, Skew
from tests.benchmarks.recorder import recording

pytestmark = pytest.mark.skipif(
    wrk.absence() is not None, reason=wrk.absence() or "wrk is here"
)


def asked_by(load: Load) -> list[tuple[str, bytes]]:
    with recording() as (address, asked):
        figures = wrk.run(address, load, 1)
    assert figures.problem is None
    return asked


def test_keys_are_drawn_zipfian_and_the_same_for_a_seed() -> None:
    load = Load(Kind.PUT, 1, 10, 1000, Skew.ZIPFIAN)
    puts, gets = asked_by(load), asked_by(evolve(load, kind=Kind.GET))
    keys = [line.removeprefix("PUT /") for line, _ in puts]
    assert all(re.fullmatch(r"k00000\d{3}", key) for key in keys)
    (most, _), *_ = Counter(keys).most_common(1)
    assert most == "k00000000"
    assert {len(body) for _, body in puts} == {10}
    read = [line.removeprefix("GET /") for line, _ in gets]
    first = min(len(keys), len(read), 50)
    assert keys[:first] == read[:first]


def test_each_thread_has_its_own_sequence_of_keys() -> None:
    few = wrk.FEW_CONNECTIONS + 1
    load = Load(Kind.PUT, few, 10, 10**8)
    keys = Counter(line for line, _ in asked_by(load))
    assert len(keys) > 50
    # Two threads with the same seed would request each key twice.
    assert sum(keys.values()) - len(keys) < len(keys) / 10
    other = Counter(line for line, _ in asked_by(evolve(load, seed=2)))
    assert len(keys & other) < len(keys) / 10
