"""What the client writes to Python's `logging`."""

from __future__ import annotations

import logging
import subprocess
import sys

import pytest

from kvdb.client.testing import FakeCluster
from tests.client.scripted import answer, cut, put_script
from tests.support.processes import PATIENCE


def test_an_outage_is_logged_once_and_without_secrets(caplog):
    caplog.set_level(logging.DEBUG, "kvdb.client")
    cluster = FakeCluster(1)
    client = cluster.client(token="secret")
    member = cluster.members[1]
    member.stop()
    cluster.reactor.callLater(5, member.start)
    cluster.run(client.put("/secret", "secret"))
    assert caplog.record_tuples == [
        (
            "kvdb.client",
            logging.WARNING,
            f"no response from {member.url}: connection refused",
        ),
        ("kvdb.client", logging.INFO, f"reconnected to {member.url}"),
    ]


@pytest.mark.parametrize("status", [502, 503, 504])
def test_an_endpoint_that_serves_nothing_is_not_logged_as_reconnected(caplog, status):
    caplog.set_level(logging.INFO, "kvdb.client")
    cluster = FakeCluster(1)
    put_script(cluster, 1, *[cut, answer(status)] * 3, answer(200, b"v", ETag='"1"'))
    assert cluster.run(cluster.client(timeout=60).get("/key")).value == b"v"
    assert [one.split()[0] for one in caplog.messages] == ["no", "reconnected"]


@pytest.mark.parametrize(
    ("setup", "printed"),
    [
        ("pass", b"bug\n"),
        ("logging.basicConfig(format='%(message)s')", b"lost\nbug\n"),
        ("logger.addHandler(logging.NullHandler())", b""),
    ],
)
def test_only_errors_are_printed_unless_logging_is_configured(setup, printed):
    program = (
        f"import logging; from kvdb.client.logs import logger; {setup};"
        " logger.warning('lost'); logger.error('bug')"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        timeout=PATIENCE,
        check=True,
    )
    assert done.stderr == printed
