"""`kvdbctl user hash`."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

import click
import pytest
from click.testing import CliRunner

from kvdb.core.access.rules import User, parse_access
from kvdb.tools.cli.access.user import user, user_entry
from tests.support.processes import PATIENCE


def run(*words: str, typed: str = "") -> tuple[str, str]:
    """Run the command; return its output and errors."""
    found = CliRunner().invoke(
        user, ["hash", *words], input=typed, standalone_mode=False
    )
    if found.exception is not None:
        raise found.exception
    return found.stdout, found.stderr


def matches(user: User, secret: bytes) -> bool:
    """Whether a user has this secret."""
    return user.hashed is not None and user.hashed.matches(secret)


def test_prints_an_entry_for_the_access_file() -> None:
    text, said = run("ann", "--role", "app", typed="apple\nx\n")
    assert said == ""
    access = parse_access(b"[roles.app]\nread = ['/']\n" + text.encode())
    ann = access.users["ann"]
    assert matches(ann, b"apple")
    assert ann.principal.read == (b"",)


@pytest.mark.parametrize(
    ("answers", "error"), [("apple apple", None), ("apple pear", "secrets differ")]
)
def test_on_a_terminal_the_secret_is_read_twice(
    monkeypatch: pytest.MonkeyPatch, answers: str, error: str | None
) -> None:
    left = answers.split()
    monkeypatch.setattr(
        "kvdb.tools.cli.access.passwords.getpass.getpass", lambda _: left.pop(0)
    )
    monkeypatch.setattr(
        "kvdb.tools.cli.access.passwords.sys", type("Sys", (), {"stdin": _Terminal()})
    )
    if error is not None:
        with pytest.raises(click.UsageError, match=error):
            run("ann")
    else:
        entry = run("ann")[0]
        assert matches(parse_access(entry.encode()).users["ann"], b"apple")


class _Terminal:
    def isatty(self) -> bool:
        return True

    def __getattr__(self, name: str) -> Any:
        raise AssertionError(f"{name} of the standard input was used")


def test_a_secret_can_be_generated() -> None:
    entry, said = run("ci", "--generate")
    secret = said.splitlines()[0].rpartition(" ")[2]
    assert f"Authorization: Bearer ci.{secret}" in said
    assert matches(parse_access(entry.encode()).users["ci"], secret.encode())
    assert secret not in entry


@pytest.mark.parametrize(
    ("words", "typed", "reason"),
    [
        (["a b"], "x", "'a b' is not a valid user name"),
        (["ann", "--role", "."], "x", "'.' is not a valid role name"),
        (["ann"], "", "a secret has 1 to 256 bytes"),
        (["ann"], "x" * 257, "a secret has 1 to 256 bytes"),
    ],
)
def test_errors(words: list[str], typed: str, reason: str) -> None:
    with pytest.raises(click.UsageError, match=reason):
        run(*words, typed=typed)


def test_a_secret_is_one_line() -> None:
    for secret in (b"a\rb", b"a\nb"):
        with pytest.raises(ValueError, match="a secret cannot contain line breaks"):
            user_entry("ann", secret, [])


@pytest.mark.slow
def test_as_a_process() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "kvdb.tools.cli", "user", "hash", "ann"],
        input=b"apple\n",
        capture_output=True,
        check=True,
        timeout=PATIENCE,
    )
    assert "ann" in parse_access(done.stdout).users
