"""What the client writes to Python's `logging`."""

from __future__ import annotations

import logging
import subprocess
import sys

import pytest

from kvdb.client.testing import FakeCluster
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
