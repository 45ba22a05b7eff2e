"""The examples in docs/using/client.md and docs/using/kvdbctl.md work as shown."""

from __future__ import annotations

import ast
import inspect
import re
from typing import Any

import click
import pytest
from twisted.internet import reactor

from kvdb import __version__
from kvdb.cli import console
from kvdb.cli.commands import tree
from kvdb.cli.main import STATUSES
from kvdb.client import Client
from kvdb.client.testing import FakeCluster
from tests.cli.test_commands import Shell
from tests.support import ROOT
from tests.support.pages import python_blocks

DOCS = ROOT / "docs/using"


def procfile_cluster() -> FakeCluster:
    """Run members at the addresses of the Procfile."""
    cluster = FakeCluster()
    for node, member in cluster.members.items():
        member.url = f"http://127.0.0.1:{node}2380"
        member.peer_url = f"http://127.0.0.1:{node}2379"
    return cluster


def test_examples_of_the_library(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = procfile_cluster()
    blocks = python_blocks("client.md")
    assert len(blocks) > 8
    names: dict[str, Any] = {}

    async def run(block: str) -> None:
        flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        result = eval(compile(block, "client.md", "exec", flags), names)
        if inspect.iscoroutine(result):
            await result

    def in_memory(given: Any, endpoints: Any, **more: Any) -> Client:
        assert given is reactor
        return cluster.client(endpoints.split(","), **more)

    monkeypatch.setattr("kvdb.client.Client", in_memory)
    for block in blocks:
        cluster.run(run(block))
    assert names["found"].value == b"1"
    assert cluster.store.revision > 10, "the examples did something"


def test_examples_of_kvdbctl() -> None:
    shell = Shell(procfile_cluster())
    text = (DOCS / "kvdbctl.md").read_text()
    shown = re.findall(r"^    \$ kvdbctl (.*)\n((?:    [^$].*\n)*)", text, re.MULTILINE)
    assert len(shown) > 15
    for line, expected in shown:
        _, out = shell.run(*line.split())
        if out and not out.endswith(b"\n"):
            out += b"\n"  # as on a terminal
        found = shell.error + out.decode()
        wanted = "".join(part[4:] for part in expected.splitlines(keepends=True))
        wanted = wanted.replace("0.2.0", __version__)
        assert sorted(found.splitlines()) == sorted(wanted.splitlines()), line


def commands(
    group: click.Group, words: tuple[str, ...] = ()
) -> list[tuple[str, click.Command]]:
    """All commands, as words."""
    found = []
    for name in group.commands:
        _, one, _ = group.resolve_command(click.Context(group), [name])
        if isinstance(one, click.Group):
            found += commands(one, (*words, name))
        else:
            found.append((" ".join((*words, name)), one))
    return found


def test_all_commands_and_options_are_documented() -> None:
    text = (DOCS / "kvdbctl.md").read_text()
    for page in ("operations.md", "procedures.md"):  # offline commands
        text += (DOCS.parent / "operating" / page).read_text()
    found = commands(tree)
    assert len(found) > 12
    for words, command in found:
        assert f"kvdbctl {words}" in text, words
        for parameter in command.params:
            if isinstance(parameter, click.Option):
                long = [name for name in parameter.opts if name.startswith("--")]
                assert long[0] in text or "-0" in parameter.opts, (words, long)


def test_all_exit_statuses_are_documented() -> None:
    text = (DOCS / "kvdbctl.md").read_text().partition("## Exit statuses")[2]
    rows = re.findall(r"^\| ([0-9, ]+) \|", text, re.MULTILINE)
    told = {int(number) for row in rows for number in row.split(",")}
    there = {status for _, status in STATUSES} | {console.DONE, console.USAGE}
    there |= {console.INTERRUPTED, console.TERMINATED, console.PIPE_CLOSED}
    there.add(console.NOT_WRITTEN)
    assert told == there
