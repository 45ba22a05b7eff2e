"""The Raft core's messages in a member's log."""

import io
import json

import pytest
from twisted.logger import Logger

from kvdb.core.node import raft_logger
from kvdb.core.node.raft_logger import NodeRaftLogger
from kvdb.core.raft.tracker import Configuration, describe_members
from kvdb.server.logs.events import observer_to


class Counted:
    """A value that counts how often it is formatted."""

    count = 0

    def __str__(self):
        self.count += 1
        return "{value}"


@pytest.mark.parametrize(
    "level, expected", [("info", []), ("debug", ["debug {value}", "repeat {value}"])]
)
def test_only_logged_messages_are_formatted(monkeypatch, level, expected):
    file, value = io.StringIO(), Counted()
    log = Logger("kvdb.raft", observer=observer_to(file, "json", level))
    monkeypatch.setattr(raft_logger, "log", log)
    logger = NodeRaftLogger(repeats=True)
    logger.routine("routine %s", value)
    logger.debug("debug %s", value)
    logger.info("repeat %s", value)
    lines = file.getvalue().splitlines()
    assert [json.loads(line)["message"] for line in lines] == expected
    assert value.count == len(expected)


def test_members_are_named_by_decimal_ids():
    configuration = Configuration(frozenset({10, 2}), learners=frozenset({16}))
    assert describe_members(configuration) == "voters 2, 10; learners 16"
