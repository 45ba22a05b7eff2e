"""The mutants of the catalogue can be applied."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from tests.mutants.__main__ import CATALOGUE, ROOT, Verdict, apply, record
from tests.mutants.catalogue import MUTANTS, Mutant


def test_each_quotation_occurs_once_in_the_source() -> None:
    outdated = [
        f"{one.name} ({one.file})"
        for one in MUTANTS
        if (ROOT / "kvdb" / one.file).read_text().count(one.before) != 1
    ]
    assert not outdated, f"adapt these in {CATALOGUE.name}:\n" + "\n".join(outdated)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutants_apply_and_compile(mutant: Mutant, tmp_path: Path) -> None:
    copy = tmp_path / "kvdb" / mutant.file
    copy.parent.mkdir(parents=True)
    copy.write_text((ROOT / "kvdb" / mutant.file).read_text())
    apply(mutant, tmp_path)
    ast.parse(copy.read_text())


def test_new_seeds_are_recorded() -> None:
    [first, second] = [mutant for mutant in MUTANTS if mutant.seed is not None][:2]
    text = CATALOGUE.read_text()
    seeds = [Verdict(first, "seed 12345", 1.0), Verdict(second, "", 1.0)]
    recorded = record(seeds, text)
    assert text.replace(f"seed={first.seed}", "seed=12345", 1) == recorded


def test_mutants_are_many_and_distinct() -> None:
    assert len(MUTANTS) >= 40
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)
    assert len({(m.file, m.before, m.after) for m in MUTANTS}) == len(MUTANTS)
