"""
The examples in docs/guides/python-client.md work as shown, and the arguments and
defaults on that page are those of the code.
"""

from __future__ import annotations

import inspect
import re
from pkgutil import resolve_name

import pytest
from twisted.internet import reactor

import kvdb.client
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
    ],
)
def test_a_default_on_a_page_is_that_of_the_code(page, words):
    assert words in " ".join((DOCS / page).read_text().split())
