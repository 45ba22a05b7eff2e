"""
Each row of the tables of limits that refuses or closes something on a member is
counted under a name.
"""

import ast
import re
from itertools import zip_longest

from kvdb.core.telemetry.limits import Limit
from kvdb.server.config.options import GROUPS
from scripts.reference.limits import all_rows, text
from tests.support import ROOT

ROWS = all_rows()

REFUSES = re.compile(
    r"`[45]\d\d`|status \d|too large|too many|\b(refused|closed|reset|ends)\b"
)
"""Matches the cell "beyond the limit" of a row that does more than delay something."""

CLIENT_SIDE = (
    "core.bolt.reader.",
    "tools.cli.",
    "client.",
    "tools.deploy.",
    "tools.offline.",
    "tools.transfer.",
    "common.lookups.",
    "common.saved_text.",
)


def test_a_row_that_refuses_something_is_counted():
    uncounted = [
        row.what
        for row in ROWS
        if REFUSES.search(row.beyond)
        and not (row.names or row.not_counted)
        and not all(constant.startswith(CLIENT_SIDE) for constant in row.constants)
    ]
    assert uncounted == []


def test_each_name_belongs_to_a_row_or_an_option():
    in_rows = {name for row in ROWS for name in row.names}
    assert in_rows | {"key_size", "value_size"} == {limit.label for limit in Limit}


def test_every_figure_comes_from_a_constant_that_has_one_row():
    typed = [
        row.what for row in ROWS if re.search(r"\d", re.sub("{.*?}", "", row.limit))
    ]
    assert typed == []
    constants = [constant for row in ROWS for constant in row.constants]
    assert [one for one in constants if constants.count(one) > 1] == []


def test_a_row_shows_the_default_of_its_option():
    defaults = {one.name: one.default for group in GROUPS.values() for one in group}
    shown = [
        (name, text(f"{{{constant}}}").replace(",", ""))
        for row in ROWS
        for name, constant in re.findall(r"^`--([\w-]+)`: {([\w.]+)", row.limit)
    ]
    assert shown
    assert shown == [(name, defaults[name]) for name, _ in shown]


def test_no_constant_stands_where_it_is_not_replaced_by_its_figure():
    assert [row.what for row in ROWS if re.search(r"{[\w.]+[:}]", row.what)] == []


def test_the_reference_has_the_marked_rows_and_no_others():
    page = (ROOT / "docs/reference/limits.md").read_text()
    assert [row.what for row in ROWS if (f"| {row.what} |" in page) != row.shown] == []


def test_the_constants_of_every_row_exist():
    assert all(text(row.limit) and text(row.beyond) for row in ROWS)


def test_each_name_is_reported_somewhere():
    reported = {
        name
        for path in (ROOT / "kvdb").rglob("*.py")
        if path.parent.name != "telemetry"
        for name in re.findall(r"\bLimit\.([A-Z0-9_]+)", path.read_text())
    }
    assert reported == {limit.name for limit in Limit}


def test_every_bound_has_a_row_or_a_docstring():
    in_rows = {constant for row in ROWS for constant in row.constants}
    unexplained = []
    for path in (ROOT / "kvdb").rglob("*.py"):
        module = ".".join(path.relative_to(ROOT / "kvdb").with_suffix("").parts)
        body = ast.parse(path.read_text()).body
        for statement, following in zip_longest(body, body[1:]):
            name = getattr(getattr(statement, "target", None), "id", "")
            if name.startswith("MAX_") and not isinstance(following, ast.Expr):
                unexplained.append(f"{module}.{name}")
    assert sorted(set(unexplained) - in_rows) == []
