"""`kvdbctl du`."""

from __future__ import annotations

import json

import pytest

from kvdb.client import client
from tests.support.shell import Shell


@pytest.fixture
def shell() -> Shell:
    shell = Shell()
    sizes = {"/a/1": 6, "/a/2": 16, "/b/in/1": 2041, "/b/2": 96, "/c": 1, "bare": 46}
    for key, size in sizes.items():
        assert shell.run("put", key, "x" * size)[0] == 0
    return shell


def lines(shell: Shell, *arguments: str) -> list[str]:
    status, output = shell.run("du", *arguments)
    assert status == 0, shell.error
    return output.decode().splitlines()


@pytest.mark.parametrize("page_keys", [1, 1000])
def test_the_largest_come_first(
    shell: Shell, page_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "MAX_PAGE_KEYS", page_keys)
    assert lines(shell, "--depth", "2", "--limit", "2") == [
        "   SIZE  KEYS  NAME",
        "2.2 KiB     6  (all keys)",
        "2.1 KiB     2    /b/",
        "2.0 KiB     1      /b/in/",
        "  100 B     1      /b/2",
        "   50 B     1    bare",
        "   33 B     3    (2 more)",
    ]


def test_json(shell: Shell) -> None:
    found = lines(shell, "/a", "--json", "--stale", "--limit", "1")
    assert [json.loads(line) for line in found] == [
        {"prefix": "/a", "depth": 0, "count": 2, "bytes": 30},
        {"key": "/a/2", "depth": 1, "count": 1, "bytes": 20},
        {"others": 1, "parent": "/a", "depth": 1, "count": 1, "bytes": 10},
    ]
    assert "possibly stale" in shell.error


def test_only_the_total(shell: Shell) -> None:
    assert lines(shell, "/a/", "--depth", "0")[1:] == ["30 B     2  /a/"]
    assert lines(shell, "/nothing/")[1:] == [" 0 B     0  /nothing/"]


def test_another_delimiter_and_control_characters(shell: Shell) -> None:
    shell.run("put", "user:\x1b\n:name", "v")
    assert lines(shell, "user:", "--delimiter", ":")[2].endswith(r"user:\x1b\x0a:")
    assert shell.run("du", "--delimiter", "")[0] == 2
