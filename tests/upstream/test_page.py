"""docs/internals/upstream-fixes.md names tests that exist, and all of this package."""

import re

from tests.support import ROOT

PAGE = (ROOT / "docs/internals/upstream-fixes.md").read_text()
NAMED = set(re.findall(r"`(tests/[\w/]+\.py)::(test_\w+)`", PAGE))


def defined_in(path):
    return set(re.findall(r"def (test_\w+)\(", (ROOT / path).read_text()))


def test_the_named_tests_and_cases_exist():
    assert NAMED
    assert [(path, name) for path, name in NAMED if name not in defined_in(path)] == []
    cases = re.findall(r"`(tests/[\w/]+\.txt)`", PAGE)
    assert [path for path in cases if not (ROOT / path).exists()] == []


def test_each_test_of_this_package_has_a_row():
    here = {
        (str(path.relative_to(ROOT)), name)
        for path in (ROOT / "tests/upstream").glob("test_*.py")
        if path.name != "test_page.py"
        for name in defined_in(path)
    }
    assert here - NAMED == set()
