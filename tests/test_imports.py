"""
No file imports a test file.  What tests share belongs in a module without tests: beside
them, or in `tests/support/`.  Otherwise a change to one test file breaks others, and
pytest collects an imported test class twice.
"""

import re

import pytest

from tests.support import ROOT

IMPORT = re.compile(
    r"^ *(?:from (?:tests|\.)\S* import (?:\([^)]*|.*)|import tests.*)", re.M
)


def imports_of_test_files(source):
    return [found for found in IMPORT.findall(source) if re.search(r"\btest_", found)]


def test_no_file_imports_a_test_file():
    found = [
        f"{path.relative_to(ROOT)}: {statement}"
        for path in ROOT.glob("tests/**/*.py")
        for statement in imports_of_test_files(path.read_text())
    ]
    assert found == []


@pytest.mark.parametrize(
    "source",
    [
        "from tests.tools.cli.test_commands import Shell",
        "from tests.tools.cli import (\n    helpers,\n    test_commands,\n)",
        "def late():\n    import tests.tools.cli.test_commands",
        "from .test_commands import Shell",
    ],
)
def test_each_form_of_import_is_found(source):
    assert imports_of_test_files(source)
