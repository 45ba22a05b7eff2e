"""What the client writes to Python's `logging`."""

from __future__ import annotations

import logging
import subprocess
import sys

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


def test_nothing_is_printed_unless_logging_is_configured():
    program = "from kvdb.client.logs import logger; logger.warning('lost')"
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        timeout=PATIENCE,
        check=True,
    )
    assert done.stderr == b""
