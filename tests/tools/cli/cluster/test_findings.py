"""What `status --check` counts."""

from types import SimpleNamespace

from kvdb.client.model import Member
from kvdb.tools.cli.cluster.findings import NOTES, findings

MEMBERS = [Member(1, "http://db1:1", "leader", client_url="http://db1:2")]


def view(alarms=(), warnings=(), node=1, conditions=(), names=()):
    return SimpleNamespace(
        id=node,
        conditions=conditions,
        alarms=alarms,
        warnings=warnings,
        warning_names=names,
    )


def test_alarms_and_unknown_warnings_count_and_notes_do_not():
    found = findings(
        MEMBERS,
        [view(["it burns"], ["a new risk", *"x" * len(NOTES)], names=["new", *NOTES])],
    )
    assert list(found) == ["alarm, member 1: it burns", "warning, member 1: a new risk"]


def test_a_member_that_cannot_be_asked_does_not_pass():
    [line] = findings(MEMBERS, [])
    assert line.startswith("member 1 gives no status at http://db1:2")


def test_what_several_members_report_is_one_line():
    views = [
        view([], [f"no backup for {70 + n} seconds"], n, names=["backup-overdue"])
        for n in (1, 2, 3)
    ]
    [line] = findings(MEMBERS, views)
    assert line == "warning, members 1, 2, 3: no backup for 71 seconds"


def test_a_member_without_a_leader_is_named_only_if_there_is_one():
    views = [view(conditions=["no-leader"])]
    assert list(findings(MEMBERS, views))
    assert not list(findings([Member(1, "http://db1:1", "candidate")], views))


def test_nobody_is_told_to_replace_the_member_for_which_founders_wait():
    members = [*MEMBERS, Member(2, "http://db2:1", "follower", connected=False)]
    assert "member replace 2" in str(list(findings(members, [view()])))
    waiting = view(conditions=["held-back"])
    assert "replace" not in str(list(findings(members, [waiting])))
