"""Every reader of settings in TOML refuses a text that is nested too deeply."""

import re
from pathlib import Path

import pytest

import kvdb
from kvdb.common.toml_text import MAX_TOML_DEPTH, parse_toml
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import read_toml

FORMS = {
    "arrays": lambda n: "a = " + "[" * (n - 1) + "]" * (n - 1),
    "inline tables": lambda n: "a = " + "{a = " * (n - 1) + "1" + "}" * (n - 1),
    "a dotted name": lambda n: "a." * (n - 1) + "a = 1",
    "a header": lambda n: "[" + "a." * (n - 2) + "a]",
}


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_the_limit_of_levels(form, tmp_path):
    assert parse_toml(form(MAX_TOML_DEPTH)).keys() == {"a"}
    path = tmp_path / "cluster.toml"
    for levels in MAX_TOML_DEPTH + 1, 200_000:
        path.write_text(form(levels))
        with pytest.raises(DeployError, match=r"invalid TOML: .* more than 32 levels"):
            read_toml(path)


@pytest.mark.parametrize("quote", ['"', "'", '"""', "'''"])
def test_dots_in_strings_and_comments_are_no_levels(quote):
    text = "a." * 100
    assert parse_toml(f"a = {quote}{text}{quote} # {text}") == {"a": text}


def test_no_other_module_parses_toml_by_itself():
    """The agent runs without kvdb, and an import has limits of its own."""
    sources = Path(kvdb.__file__).parent.rglob("*.py")
    found = {one.stem for one in sources if re.search(r"tomllib\.", one.read_text())}
    assert found == {"toml_text", "toml_document", "agent"}
