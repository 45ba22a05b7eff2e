"""`kvdbctl list --delimiter`."""

import json

import pytest

from tests.support.shell import Shell

LEVEL = ("list", "/", "--delimiter", "/")


@pytest.fixture
def shell():
    shell = Shell()
    for key in "/a", "/b/1", "/b/in/2", "/c", "/d\udcff\x1b/1":
        assert shell.run("put", key, "v")[0] == 0
    return shell


@pytest.mark.parametrize(
    ("options", "output"),
    [
        ([], b"/a\n/b/\n/c\n/d\xff\x1b/\n"),
        (["--limit", "2", "--stale"], b"/a\n/b/\n"),
        (["--limit", "3", "--values"], b"/a\tv\n/b/\n/c\tv\n"),
        (["--limit", "2", "--start", "/b/", "-0"], b"/b/\0/c\0"),
    ],
)
def test_lines(shell, options, output):
    assert shell.run(*LEVEL, *options) == (0, output)


def test_json_at_a_revision(shell):
    before = shell.json("get", "/c")["revision"]
    shell.run("delete", "/b/1")
    _, output = shell.run(*LEVEL, "--json", "--revision", str(before))
    first, folded, last = map(json.loads, output.splitlines())
    assert (first["key"], last["key"]) == ("/a", "/c")
    assert folded == {"prefix": "/b/", "count": 2}


def test_a_prefix_that_is_not_text(shell):
    folded = shell.json(*LEVEL, "--start", "/d")
    assert folded == {"prefix_base64": "L2T/Gy8=", "count": 1}
    shell.on_terminal = True
    assert shell.run(*LEVEL, "--start", "/d") == (0, rb"/d\xff\x1b/" + b"\n")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["--reverse"], "--delimiter and --reverse exclude each other"),
        (["--count"], "--count can be combined only with"),
        (["--delimiter", ""], "the delimiter is empty"),
    ],
)
def test_refusals(shell, options, error):
    assert shell.run(*LEVEL, *options) == (2, b"")
    assert error in shell.error
