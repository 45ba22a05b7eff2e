"""`kvdbctl add`, and what the other commands show and keep of a key's expiry."""

import pytest

from tests.support.shell import Shell


@pytest.fixture
def shell():
    return Shell()


def test_amounts(shell):
    assert shell.run("add", "/n") == (0, b"1\n")
    assert shell.run("add", "/n", "-5") == (0, b"-4\n")
    assert shell.run("add", "--ttl", "9", "/n", "--", "-1") == (0, b"-5\n")
    for _ in range(2):
        assert shell.json("add", "/n", "-2", "--idempotency-key", "-1") == {"sum": -7}


@pytest.mark.parametrize("words", ["1.5", "-1.5", str(2**63), "--tll 5", "--ttl -5"])
def test_invalid_arguments(shell, words):
    assert shell.run("add", "/n", *words.split()) == (2, b"")


def test_another_value_is_refused(shell):
    shell.run("put", "/n", "five")
    assert shell.run("add", "/n") == (4, b"")
    assert "not a 64-bit integer" in shell.error


def test_an_expiry_is_shown_kept_and_marked(shell):
    shell.run("add", "/n", "--ttl", "5")
    assert shell.run("put", "/n", "7", "--keep-lease")[0] == 0
    assert shell.run("get", "/n") == (0, b"7")
    found, listed = shell.json("get", "/n"), shell.json("list", "/n")
    assert found["lease"] == listed["lease"]
    assert 0 < listed["seconds_left"] <= found["seconds_left"] <= 6
    shell.cluster.advance(10)
    assert shell.run("put", "/n", "7", "--keep-lease")[0] == 1
    since = str(found["revision"])
    for words in (
        ("watch", "/n", "--since", since, "--count", "1"),
        ("history", "/n", "--limit", "1"),
    ):
        assert shell.run(*words)[1].endswith(b"  (expired)\n")
        assert shell.json(*words)["expired"] is True
