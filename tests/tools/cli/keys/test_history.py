"""`kvdbctl history`, and times on the command line."""

import json
import sys
import zoneinfo

import click
import pytest

from kvdb.common.recorded_times import exact_utc
from kvdb.tools.cli.runtime.moments import MomentType
from tests.support.shell import Shell


@pytest.fixture
def shell():
    """A cluster whose key /k has changed at revisions 2, 3 and 5."""
    shell = Shell()
    shell.cluster.reactor.rightNow = 1_790_000_000.25
    for line in ("put /k one", "delete /k", "put /other x"):
        assert shell.run(*line.split())[0] == 0
    assert shell.run("put", "/k", "-", input=b"\xff\n")[0] == 0
    return shell


def test_changes_are_newest_first(shell):
    assert shell.run("history", "/k") == (
        0,
        b"5  2026-09-21T14:13:20.250Z  put     \\xff\\x0a\n"
        b"3  2026-09-21T14:13:20.250Z  delete\n"
        b"2  2026-09-21T14:13:20.250Z  put     one\n",
    )
    assert "no earlier changes" in shell.error


def test_a_limit_says_how_to_continue(shell):
    change = shell.json("history", "/k", "--limit", "1")
    assert (change["event"], change["value_base64"]) == ("put", "/wo=")
    assert json.loads(shell.error)["before"] == 5
    out = shell.run("history", "/k", "--before", "5", "--limit", "2")[1]
    assert [line[:1] for line in out.splitlines()] == [b"3", b"2"]
    assert "--before" not in shell.error


def test_several_pages(shell):
    client = shell.cluster.client()
    for _ in range(101):
        shell.cluster.run(client.put("/many", b""))
    out = shell.run("history", "/many")[1]
    assert [int(line.split()[0]) for line in out.splitlines()] == [*range(106, 5, -1)]


def test_the_end_of_a_compacted_history(shell):
    shell.cluster.compact(5)
    assert shell.run("history", "/other")[1].split() == [b"4", b"unknown", b"put", b"x"]
    assert "the history begins at revision 5" in shell.error
    assert shell.run("history", "/none") == (1, b"")
    assert "begins at revision 5" in shell.error


def test_without_a_majority(shell):
    for node in (1, 2):
        shell.cluster.members[node].stop()
    assert shell.run("history", "/k") == (6, b"")
    assert "--stale" in shell.error
    assert shell.run("history", "/k", "--stale")[1].count(b"\n") == 3


@pytest.mark.parametrize(
    ("text", "time_ms"),
    [
        ("90s", 9_910_000),
        ("1h30m", 4_600_000),
        ("10m ago", 9_400_000),
        ("10min", 9_400_000),
        ("1 hour 30 minutes ago", 4_600_000),
        ("1w", 0),
        ("02:30 UTC", 9_000_000),
        ("2.30 am utc", 9_000_000),
        ("03:30:01+01:00", 9_001_000),
        ("23:30 UTC-3", 9_000_000),
        ("yesterday 23:30 -02:00", 5_400_000),
        ("1970-01-01 09.30+00:00", 34_200_000),
        ("19700101T093000.5Z", 34_200_500),
        ("1970-01-01T09Z", 32_400_000),
        ("999999999d", 0),
        ("1970-01-01T01:00:01+01:00", 1000),
        (exact_utc(1_790_000_000_123), 1_790_000_000_123),
    ],
)
def test_times(text, time_ms):
    assert MomentType()(text).time_ms(now=10_000) == time_ms


@pytest.mark.parametrize(
    "text",
    [
        *("", "10", "-5m", "2026-12-17", "2026-12-17T09:30", "2026-13-01T00:00Z"),
        *("09:30", "10ms", "1M", "1 month", "25:00Z", "13:00 pm Z", "09:30 CET"),
        *("2026-12-17T09.5Z", "2026-12-17T09:30.50Z", "2026-12-17Z", "2026-12"),
    ],
)
def test_ambiguous_times_are_refused(text):
    with pytest.raises(click.BadParameter):
        MomentType()(text)


def test_a_time_of_today_that_has_not_come_is_not_taken_for_yesterday():
    with pytest.raises(click.UsageError, match="in the future"):
        MomentType()("09:30 UTC").time_ms(now=86_400 + 3600)
    assert MomentType()("yesterday 09:30 UTC").time_ms(now=86_400) == 34_200_000


OCTOBER_25_NOON = 1_792_929_600
"""2026-10-25T12:00:00Z"""


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2026-01-17 09:30 Europe/Berlin", "2026-01-17T08:30:00.000Z"),
        ("2026-07-17T9:30 pm europe/berlin", "2026-07-17T19:30:00.000Z"),
        ("2026-07-17 09:30 America/Port-au-Prince", "2026-07-17T13:30:00.000Z"),
        # The clocks were put back in the night before.
        ("09:30 Europe/Berlin", "2026-10-25T08:30:00.000Z"),
        ("01:30 Europe/Berlin", "2026-10-24T23:30:00.000Z"),
        ("yesterday 09:30 Europe/Berlin", "2026-10-24T07:30:00.000Z"),
        ("00:30 Pacific/Auckland", "2026-10-25T11:30:00.000Z"),
        ("1790000000", "2026-09-21T14:13:20.000Z"),
        ("1790000000.123456", "2026-09-21T14:13:20.123Z"),
        ("@90", "1970-01-01T00:01:30.000Z"),
    ],
)
def test_zone_names_and_seconds(text, utc):
    assert exact_utc(MomentType()(text).time_ms(OCTOBER_25_NOON)) == utc


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("2026-10-25 02:30 Europe/Berlin", r"twice .* \+0200 \(before .* \+0100"),
        ("02:30 Europe/Berlin", "occurs twice"),
        ("2026-03-29 02:30 Europe/Berlin", r"does not exist .* \+0100 \(before"),
        ("09:30 Europe/Bonn", "no time zone Europe/Bonn"),
        ("09:30 America/Indiana", "no time zone"),
        ("09:30 +01:00 Europe/Berlin", "is neither"),
        ("2026102509", "in the future"),
        ("20261025", "is neither"),
        ("1790000000000", "ten digits"),
    ],
)
def test_unclear_zone_names_and_numbers_are_refused(text, message):
    with pytest.raises(click.UsageError, match=message):
        MomentType()(text).time_ms(OCTOBER_25_NOON)


def test_a_system_without_zone_data_is_told_what_to_install(monkeypatch):
    monkeypatch.setitem(sys.modules, "tzdata", None)
    zoneinfo.reset_tzpath([])
    try:
        with pytest.raises(click.UsageError, match="install the package tzdata"):
            MomentType()("09:30 Asia/Thimphu")
    finally:
        zoneinfo.reset_tzpath()
