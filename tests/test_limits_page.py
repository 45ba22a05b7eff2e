"""The figures on the pages of limits and bounds equal the constants beside them."""

from __future__ import annotations

import re
from pkgutil import resolve_name

import attrs
import pytest

from tests.support.limit_rows import ROWS, names_in

UNITS = {"": 1, " KiB": 1 << 10, " MiB": 1 << 20, " ms": 0.001, "%": 0.01}


def figures_in(cell: str) -> list[float]:
    found = re.findall(r"(\d[\d,]*(?:\.\d+)?)( [KMG]i?B| ms|%|)", cell)
    return [float(number.replace(",", "")) * UNITS[unit] for number, unit in found]


def values_of(name: str) -> tuple[float, ...]:
    """The value or values of a constant, or the default of an attrs field."""
    path, _, last = name.rpartition(".")
    owner = resolve_name(path if path.startswith("twisted.") else f"kvdb.{path}")
    if isinstance(owner, type) and attrs.has(owner):
        value = attrs.fields_dict(owner)[last].default
    else:
        value = getattr(owner, last)
    return value if isinstance(value, tuple) else (value,)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[0])
def test_figures_are_those_of_the_constants(row: list[str]) -> None:
    _, limit, _, constants = row
    values = [value for name in names_in(constants) for value in values_of(name)]
    assert values
    assert figures_in(limit) == pytest.approx(values, rel=1e-12)


def test_each_constant_has_one_row() -> None:
    names = [name for row in ROWS for name in names_in(row[-1])]
    assert names
    assert [name for name in names if names.count(name) > 1] == []
