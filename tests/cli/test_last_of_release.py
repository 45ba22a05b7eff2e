"""Which removals get the warning that they may make an upgrade final."""

import socket
from unittest.mock import AsyncMock, Mock

import pytest

from kvdb.cli.cluster.last_of_release import warn_if_last_of_release
from kvdb.cli.runtime.command_client import CommandClient, for_side_question
from kvdb.client import Unavailable
from kvdb.client.network.blocking import run
from kvdb.client.settings import Clock

OLD, NEW, SILENT = "0.9.0", "0.10.0", None


@pytest.mark.parametrize(
    ("versions", "held", "warnings", "is_warned"),
    [
        ((NEW, NEW, OLD), "", [], True),
        ((NEW, OLD, OLD), "23", [], False),
        ((OLD, OLD, NEW), "", [], False),
        ((NEW, NEW, NEW), "", [], False),
        ((NEW, NEW, NEW), "3", [], True),
        ((NEW, NEW, SILENT), "", [], False),
        ((NEW, NEW, SILENT), "3", [], True),
        ((NEW, NEW, SILENT), "", ["not-upgraded"], True),
        ((NEW, OLD, SILENT), "23", ["not-upgraded"], False),
        ((NEW, OLD, SILENT), "", ["not-upgraded"], False),
    ],
)
def test_the_removal_of_member_3(versions, held, warnings, is_warned, monkeypatch):
    members = [Mock(id=n, url=str(n), version=v) for n, v in enumerate(versions, 1)]
    status = AsyncMock(return_value=Mock(members=members, warning_names=warnings))
    monkeypatch.setattr(CommandClient, "status", status)
    session = Mock(client=CommandClient(Clock(), ["127.0.0.1:1"]))
    run(warn_if_last_of_release(session, 3, held))
    assert session.note.called == is_warned


@pytest.mark.parametrize("hangs", [False, True])
def test_a_member_that_does_not_respond_leaves_the_outcome_to_the_removal(hangs):
    with socket.socket() as member:
        member.bind(("127.0.0.1", 0))
        if hangs:
            member.listen()
        url = f"127.0.0.1:{member.getsockname()[1]}"
        session = Mock(client=CommandClient(Clock(), [url], timeout=1))
        run(warn_if_last_of_release(session, 3, ()))
        run(session.client.close())
    assert "no member has said in time" in str(session.note.call_args)


def test_a_command_that_does_not_wait_for_a_start_has_only_its_error():
    with socket.socket() as member:
        member.bind(("127.0.0.1", 0))
        url = f"127.0.0.1:{member.getsockname()[1]}"
        session = Mock(client=CommandClient(Clock(), [url]))
        with pytest.raises(Unavailable, match="refused"):
            run(warn_if_last_of_release(session, 3, ()))
    assert not session.note.called


def test_the_question_gets_only_a_part_of_the_timeout():
    client = CommandClient(Clock(), ["127.0.0.1:1"], timeout=4)
    assert (for_side_question(client)._calls.timeout, client._calls.timeout) == (1, 4)
