"""The operating pages agree with the code wherever they repeat a fact from it."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

import pytest

from kvdb.access.rights import Right
from kvdb.rest.endpoints import ENDPOINTS
from kvdb.server.config.options import Options
from tests.etcd.rights import USERS
from tests.support import ROOT


def page(name: str) -> str:
    return (ROOT / "docs/guides" / name).read_text()


def rows_under(name: str, heading: str, columns: int) -> list[list[str]]:
    """The cells of the table rows with this many columns under a level-2 heading."""
    section = page(name).partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    bodies = re.findall(r"^\| ---.*\n((?:\|.*\n)+)", section, re.MULTILINE)
    lines = "".join(bodies).splitlines()
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]
    return [row for row in rows if len(row) == columns]


def quoted(cell: str) -> list[str]:
    return re.findall(r"`([^`]+)`", cell)


def test_each_option_is_listed_once_with_its_default() -> None:
    """A default in backticks is literal; any other text describes a computed one."""
    shown = [
        (name, default if default == "off" else re.sub(r"^[^`].*|`", "", default))
        for names, default, _ in rows_under("../reference/options.md", "Options", 3)
        for name in quoted(names)
    ]
    expected = [(f"--{row[0]}", row[2] or "") for row in Options.optParameters]
    expected += [(f"--{row[0]}", "off") for row in Options.optFlags]
    assert sorted(shown) == sorted(expected)


EVERY_USER = "nobody reader writer both"
PERMISSIONS = {
    "none": (Right.NOTHING, EVERY_USER),
    "any user or role": (Right.ANY_ROLE, EVERY_USER),
    "`read` on all requested keys": (Right.READ, "reader both"),
    "`write` on all requested keys": (Right.WRITE, "writer both"),
    "`read` and `write` on the prefix of the lock or election": (None, "both"),
    "`write` on at least one key": (Right.WRITE_ANY, None),
    "`read` on the whole store": (Right.READ, None),
    "`metrics`": (Right.METRICS, None),
    "`admin`": (Right.ADMIN, ""),
    "the role `root`": (None, ""),
    # These requests pass the endpoint's check with any role, and their handlers check
    # the keys.  tests/rest/handlers/test_leases.py and tests/etcd/test_rights.py cover
    # that.
    "`read` on the keys that are compared or read, and `write` on those that are"
    " changed": (Right.ANY_ROLE, "both"),
    "`read` on every key of the lease": (Right.ANY_ROLE, None),
    "`write` on every key of the lease": (Right.ANY_ROLE, EVERY_USER),
}
"""For each row of the table of permissions: the `Right` of its HTTP endpoints, and the
users of tests/etcd/test_rights.py, besides root, who may call its etcd methods."""


def test_the_table_of_permissions_has_each_http_endpoint() -> None:
    shown = [
        (request, PERMISSIONS[permission][0])
        for permission, requests, _ in rows_under(
            "../reference/security.md", "Permissions", 3
        )
        for request in quoted(requests)
    ]
    expected = {
        f"{row.method} {row.path}": row.right
        for row in ENDPOINTS
        if row.path != "/v3/CALL"  # the column for etcd's API covers the gateway
    }
    assert dict(shown) == expected
    assert len(shown) == len(expected)


def test_the_table_of_permissions_has_each_etcd_method() -> None:
    """tests/etcd/test_rights.py checks `USERS` by calling every served method."""
    shown = [
        (method, PERMISSIONS[permission][1])
        for permission, _, methods in rows_under(
            "../reference/security.md", "Permissions", 3
        )
        for method in quoted(methods)
    ]
    assert dict(shown) == {method: " ".join(who) for method, who in USERS.items()}
    assert len(shown) == len(USERS)


@pytest.mark.parametrize("name", ["install.md", "cluster.md"])
def test_the_configuration_for_real_machines_is_valid(
    name: str, tmp_path: Path
) -> None:
    [text] = re.findall(r"```toml\n(.*?)```", page(name), re.DOTALL)
    path = tmp_path / "kvdb.toml"
    path.write_text(textwrap.dedent(text))
    options = Options()
    options.parseOptions(["--config", str(path)])
    assert len(options.settings().cluster) == 3


def test_the_steps_for_systemd_are_those_in_the_unit() -> None:
    unit = (ROOT / "examples/kvdb@.service").read_text()
    section = page("install.md").partition("## Run under systemd\n")[2]
    shown = re.findall(r"^    (\S.*)", section.partition("\n## ")[0], re.MULTILINE)
    assert shown
    assert shown == re.findall(r"^#   (\S.*)", unit, re.MULTILINE)
