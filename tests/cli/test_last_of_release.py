"""Which removals get the warning that they may make an upgrade final."""

from unittest.mock import AsyncMock, Mock

import pytest

from kvdb.cli.cluster.last_of_release import warn_if_last_of_release
from kvdb.client import Unavailable
from kvdb.client.network.blocking import run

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
def test_the_removal_of_member_3(versions, held, warnings, is_warned):
    members = [Mock(id=n, url=str(n), version=v) for n, v in enumerate(versions, 1)]
    session = Mock()
    session.client.status = AsyncMock(
        return_value=Mock(members=members, warning_names=warnings)
    )
    run(warn_if_last_of_release(session, 3, held))
    assert session.note.called == is_warned


def test_a_member_that_does_not_respond_leaves_the_outcome_to_the_removal():
    session = Mock()
    session.client.status = AsyncMock(side_effect=Unavailable("no response in time"))
    run(warn_if_last_of_release(session, 3, ()))
    assert not session.note.called
