"""
The examples in docs/guides/python-client.md and docs/using/kvdbctl.md work as shown, and
the arguments, options and defaults on those pages are those of the code.
"""

from __future__ import annotations

import inspect
import re
from pkgutil import resolve_name

import click
import pytest
from twisted.internet import reactor

import kvdb.client
from kvdb import __version__
from kvdb.cli.commands import tree
from kvdb.cli.main import STATUSES
from kvdb.cli.runtime import console, options
from kvdb.cli.runtime.command_client import COMMAND_SECONDS
from kvdb.client import Client, ClientError, aio, sync
from kvdb.client.arguments import LOCK_SECONDS
from kvdb.client.client import TIMEOUT
from kvdb.client.environment import DEFAULT_ENDPOINTS
from kvdb.client.sync.testing import FakeCluster as BlockingCluster
from kvdb.client.testing import FakeCluster
from kvdb.client.watch import SILENT_SECONDS
from kvdb.etcd.version import VERSION as ETCD_VERSION
from tests.support import ROOT
from tests.support.pages import PROGRAMS, python_blocks, section
from tests.support.shell import Shell

DOCS = ROOT / "docs/guides"
CLIENT_PAGE = "python-client.md"


def at_procfile_addresses(cluster):
    """Give the members of an in-memory cluster the addresses of the Procfile."""
    for node, member in cluster.members.items():
        member.url = f"http://127.0.0.1:{node}2380"
        member.peer_url = f"http://127.0.0.1:{node}2379"
    return cluster


def run(blocks):
    """Run examples in one namespace, and return that namespace."""
    assert blocks
    names = {}
    for block in blocks:
        exec(compile(block, CLIENT_PAGE, "exec", dont_inherit=True), names)
    return names


def test_examples_of_the_blocking_client(monkeypatch):
    cluster = at_procfile_addresses(BlockingCluster())
    cluster.advance(1)  # changes at time 0 have no time
    programs = python_blocks(CLIENT_PAGE, *PROGRAMS)
    blocks = [block for block in python_blocks(CLIENT_PAGE) if block not in programs]
    assert len(blocks) > 8
    monkeypatch.setattr(
        "kvdb.client.sync.Client", lambda urls: cluster.client(urls.split(","))
    )
    assert run(blocks)["found"].value == b"1"
    assert cluster.store.revision > 10, "the examples did something"


def test_the_example_for_twisted(monkeypatch):
    cluster = at_procfile_addresses(FakeCluster())

    def in_memory(given, endpoints):
        assert given is reactor
        return cluster.client(endpoints.split(","))

    monkeypatch.setattr("kvdb.client.Client", in_memory)
    greet = run(python_blocks(CLIENT_PAGE, "Twisted"))["greet"]
    assert cluster.run(greet()) == b"hello"


@pytest.mark.parametrize(
    "heading", ["Testing applications", "Testing with asyncio", "Testing with Twisted"]
)
def test_examples_of_tests(heading):
    (block,) = python_blocks(CLIENT_PAGE, heading)
    assert "assert " in block
    run([block])


def table(page, heading):
    """A section's table rows: each name in the first cell, with the other cells."""
    rows = re.findall(r"^\| (`.*?) \|(.*)\|$", section(page, heading), re.MULTILINE)
    return {
        name: [cell.strip() for cell in cells.split("|")]
        for names, cells in rows
        for name in re.findall("`(.+?)`", names)
    }


def test_the_arguments_and_defaults_of_the_clients_are_documented():
    common = table(CLIENT_PAGE, "Creating a client")
    twisted = table(CLIENT_PAGE, "Twisted")
    for client in (sync.Client, aio.Client):
        assert set(common) == set(inspect.signature(client).parameters)
    parameters = inspect.signature(Client).parameters
    assert {*common, *twisted} == set(parameters)
    assert float(common["timeout"][0]) == TIMEOUT
    assert float(common["attempt_timeout"][0]) == parameters["attempt_timeout"].default
    assert common["spread"][0] == f"`{parameters['spread'].default}`"
    assert (
        resolve_name(twisted["entropy"][0].strip("`")) is parameters["entropy"].default
    )


def test_the_errors_of_the_client_are_documented():
    exported = [getattr(kvdb.client, name) for name in kvdb.client.__all__]
    errors = {
        value.__name__  # not the old names that remain as aliases
        for value in exported
        if isinstance(value, type) and issubclass(value, ClientError)
    }
    assert set(table(CLIENT_PAGE, "Errors")) == errors - {"ClientError"}


@pytest.mark.parametrize(
    ("page", "words"),
    [
        (CLIENT_PAGE, f"`KVDB_ENDPOINTS` (by default `{DEFAULT_ENDPOINTS}`)"),
        (CLIENT_PAGE, f"sends nothing for {SILENT_SECONDS:g} seconds"),
        (CLIENT_PAGE, f"`ttl` seconds ({LOCK_SECONDS} by default)"),
        ("etcd/differences.md", f"reports the version {ETCD_VERSION} in"),
        ("../reference/kvdbctl.md", f"Default: `{options.DEFAULT_ENDPOINTS}`."),
        (
            "../reference/kvdbctl.md",
            f"including all retries. Default: {COMMAND_SECONDS:g}.",
        ),
    ],
)
def test_a_default_on_a_page_is_that_of_the_code(page, words):
    assert words in " ".join((DOCS / page).read_text().split())


def test_examples_of_kvdbctl() -> None:
    shell = Shell(at_procfile_addresses(FakeCluster()))
    text = (DOCS / "../reference/kvdbctl.md").read_text()
    shown = re.findall(r"^    \$ kvdbctl (.*)\n((?:    [^$].*\n)*)", text, re.MULTILINE)
    assert len(shown) > 15
    for line, expected in shown:
        _, out = shell.run(*line.split())
        if out and not out.endswith(b"\n"):
            out += b"\n"  # as on a terminal
        found = shell.error + out.decode()
        wanted = "".join(part[4:] for part in expected.splitlines(keepends=True))
        wanted = wanted.replace("0.3.0", __version__)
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
    text = (DOCS / "../reference/kvdbctl.md").read_text()
    found = commands(tree)
    assert len(found) > 12
    for words, command in found:
        assert f"kvdbctl {words}" in text, words
        for parameter in command.params:
            if isinstance(parameter, click.Option):
                long = [name for name in parameter.opts if name.startswith("--")]
                assert long[0] in text or "-0" in parameter.opts, (words, long)


def options_of(command):
    """The long options of a command by name."""
    return {
        name: parameter
        for parameter in command.params
        for name in parameter.opts
        if name.startswith("--")
    }


def test_every_option_on_the_page_of_kvdbctl_exists():
    text = (DOCS / "../reference/kvdbctl.md").read_text()
    # Of a locked job, and of the server.
    of_other_programs = {"--all", "--join", "--peer-url"}
    known = {name for _, command in commands(tree) for name in options_of(command)}
    shown = set(re.findall(r"(?<![\w-])--[a-z][a-z-]*", text))
    assert shown - of_other_programs <= {*known, "--help"}
    common = set(options_of(tree)) - {"--version"}
    assert set(table("../reference/kvdbctl.md", "Common options")) == common


@pytest.mark.parametrize(
    ("command", "option", "words"),
    [
        ("member promote", "--wait", "`--wait` seconds ({:g} by default)"),
        ("lock", "--ttl", "`--ttl` seconds ({} by default)"),
        ("bench", "--keys", "`--keys` keys ({} by default)"),
        ("bench", "--prefix", "`--prefix` (`{}` by default)"),
        ("recover", "--revision-step", "revision ({} by default,"),
    ],
)
def test_the_default_of_an_option_is_that_of_the_code(command, option, words):
    default = options_of(dict(commands(tree))[command])[option].default
    assert words.format(default) in " ".join(
        (DOCS / "../reference/kvdbctl.md").read_text().split()
    )


def test_the_help_of_a_restore_gives_the_default_revision_step_of_recover():
    """A restore has no default of its own, because that depends on its source."""
    found = dict(commands(tree))
    default = options_of(found["recover"])["--revision-step"].default
    restore = options_of(found["snapshot restore"])["--revision-step"]
    assert f"[default: {default}; from etcd: 0]" in restore.help


def test_all_exit_statuses_are_documented() -> None:
    text = (
        (DOCS / "../reference/kvdbctl.md").read_text().partition("## Exit statuses")[2]
    )
    rows = re.findall(r"^\| ([0-9, ]+) \|", text, re.MULTILINE)
    told = {int(number) for row in rows for number in row.split(",")}
    there = {status for _, status in STATUSES} | {console.DONE, console.USAGE}
    there |= {console.INTERRUPTED, console.TERMINATED, console.PIPE_CLOSED}
    there.add(console.NOT_WRITTEN)
    assert told == there
