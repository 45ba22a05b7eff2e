"""Which removals get the warning that they may make an upgrade final."""

import socket
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from kvdb import __version__
from kvdb.client import OutcomeUnknown, Unauthorized, Unavailable
from kvdb.client.network import connections
from kvdb.client.network.blocking import run
from kvdb.client.settings import Clock
from kvdb.tools.cli.cluster.last_of_release import remove_with_warning
from kvdb.tools.cli.runtime.command_client import CommandClient, for_side_question

OLD, NEW, SILENT = "0.9.0", "0.10.0", None


def session_with(monkeypatch, status, removal=None):
    """A session whose two requests get these results, or raise these errors."""
    monkeypatch.setattr(CommandClient, "status", AsyncMock(side_effect=[status]))
    monkeypatch.setattr(
        CommandClient, "remove_member", AsyncMock(side_effect=[removal])
    )
    return Mock(client=CommandClient(Clock(), ["127.0.0.1:1"]))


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
        ((SILENT, SILENT, OLD), "", [], True),
        ((SILENT, SILENT, __version__), "", [], False),
    ],
)
def test_the_removal_of_member_3(versions, held, warnings, is_warned, monkeypatch):
    members = [Mock(id=n, url=str(n), version=v) for n, v in enumerate(versions, 1)]
    session = session_with(monkeypatch, Mock(members=members, warning_names=warnings))
    run(remove_with_warning(session, 3, held))
    assert session.note.called == is_warned
    CommandClient.remove_member.assert_awaited_once_with(3)


@pytest.mark.parametrize("failure", [Unavailable, Unauthorized])
@pytest.mark.parametrize("removal", [None, OutcomeUnknown, Unavailable, Unauthorized])
def test_a_failed_question_is_reported_if_the_removal_may_have_happened(
    failure, removal, monkeypatch
):
    session = session_with(monkeypatch, failure("no"), removal and removal("no"))
    with pytest.raises(removal) if removal else nullcontext():
        run(remove_with_warning(session, 3, ()))
    is_warned = "no member could say" in str(session.note.call_args)
    assert is_warned == (removal in (None, OutcomeUnknown))


def test_a_command_without_a_timeout_tries_a_stopped_member_only_twice(monkeypatch):
    connect = Mock(wraps=connections._begin_connecting)
    monkeypatch.setattr(connections, "_begin_connecting", connect)
    with socket.socket() as member:
        member.bind(("127.0.0.1", 0))
        url = f"127.0.0.1:{member.getsockname()[1]}"
        session = Mock(client=CommandClient(Clock(), [url]))
        with pytest.raises(Unavailable, match="refused"):
            run(remove_with_warning(session, 3, ()))
    assert (connect.call_count, session.note.called) == (2, False)


def test_the_question_gets_only_a_part_of_the_timeout():
    client = CommandClient(Clock(), ["127.0.0.1:1"], timeout=4)
    assert (for_side_question(client)._calls.timeout, client._calls.timeout) == (1, 4)
