"""`member add` and `member replace`, on a cluster in memory."""

import json
import shlex

import pytest
from attrs import evolve
from click import UsageError

from kvdb.client.errors import Refused
from kvdb.client.model import Member
from kvdb.core.health import Condition
from kvdb.tools.cli.cluster.join_instructions import NewMember, _plain_instructions
from kvdb.tools.cli.cluster.member_changes import DAMAGE, _check_replacement
from kvdb.tools.cli.cluster.members import _checked_url
from tests.server.config.command_lines import settings
from tests.support.shell import Shell, _of_no_shell  # noqa: F401

THIRD = "http://member3.test:12379"


@pytest.fixture
def shell():
    return Shell()


def urls(shell):
    return {node: one.peer_url for node, one in shell.cluster.members.items()}


def parsed(command):
    program, *words = shlex.split(command)
    assert program == "kvdb"
    return settings(*words)


def test_add_chooses_an_id_that_was_never_used(shell):
    for expected in (4, 5, 6):
        assert shell.json("member", "add", "http://[::1]:7")["id"] == expected
        shell.run("member", "remove", str(expected))
    shell.run("member", "add", str(2**63 - 1), "http://h:1")
    status, out = shell.run("member", "add", "http://[::1]:7", "--port", "9")
    added, command = out.decode().splitlines()
    assert (status, added) == (0, "member 7 is added, as a learner")
    found = parsed(command)
    assert (found.peer_url, found.join, found.port) == ("http://[::1]:7", True, 9)
    assert THIRD in found.cluster.values()


def test_add_with_an_id_prints_the_command_to_standard_error(shell):
    shell.run("member", "add", "7", "http://h:7")
    command = shell.error.splitlines()[-1].removeprefix("kvdbctl: ")
    assert parsed(command).node_id == 7
    shell.run("member", "remove", "7")
    shell.run("member", "add", "8", "http://h:8", "--json")
    [command] = json.loads(shell.error)["commands"]
    assert parsed(command).node_id == 8


@pytest.mark.parametrize("target", ["3", THIRD, THIRD.upper() + "/"])
def test_remove_takes_an_id_or_a_peer_url(shell, target):
    assert shell.json("member", "remove", target) == {"id": 3}
    assert sorted(urls(shell)) == [1, 2]


@pytest.mark.parametrize("url", ["http://u:secret@h:1", "http://h:1/?token=secret"])
def test_an_invalid_peer_url_is_not_repeated(url):
    with pytest.raises(UsageError) as refused:
        _checked_url(url)
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize(
    "target, status, message",
    [
        ("http://typo:1", 1, "no member has the peer URL http://typo:1"),
        ("http://member2.test:12380", 4, "serves clients"),
        ("member2.test:12379", 2, "invalid peer URL"),
    ],
)
def test_remove_refuses_a_url_of_no_member(shell, target, status, message):
    assert shell.run("member", "remove", target) == (status, b"")
    assert message in shell.error
    assert sorted(urls(shell)) == [1, 2, 3]


@pytest.mark.parametrize("target", ["3", THIRD, THIRD.upper() + "/"])
@pytest.mark.parametrize("url", [None, "http://new:1"])
@pytest.mark.parametrize("is_removed", [False, True])
def test_replace(shell, target, url, is_removed):
    """With `is_removed`, an earlier run was interrupted after its first step."""
    shell.cluster.members[3].stop()
    if is_removed:
        shell.run("member", "remove", "3")
    if is_removed and target == "3" and url is None:
        assert shell.run("member", "replace", "3") == (1, b"")
        assert "kvdbctl member replace 3 URL" in shell.error
        url = THIRD
    result = shell.json("member", "replace", target, *([url] if url else []))
    assert sorted(urls(shell)) == [1, 2, 4]
    assert urls(shell)[4].lower() == result["url"].lower() == (url or THIRD)
    [command] = result["commands"]
    assert parsed(command).peer_url == result["url"]


@pytest.mark.parametrize(
    "stopped, words, status, message",
    [
        ([], ["3"], 4, "member 3 is running"),
        ([2, 3], ["3", "--force"], 4, "only 1 of 3 voters"),
        ([3], ["9"], 1, "member 9 is not in the cluster"),
        ([3], ["9", "http://new:1"], 1, "member 9 is not in the cluster"),
        ([], ["http://typo:1"], 1, "no member has the peer URL"),
        ([3], ["http://typo:1"], 1, "no member has the peer URL"),
        ([3], ["3", "http://member2.test:12379"], 4, "is the URL of member 2"),
        ([3], ["3", "http://member2.test:12380"], 4, "serves clients"),
        ([3], ["3", "https://new:1"], 4, "uses TLS"),
        ([3], ["3", "http://0.0.0.0:1"], 2, "not a usable address"),
        ([3], ["0"], 2, "not a whole number"),
        ([3], ["h:1"], 2, "invalid peer URL"),
    ],
)
def test_a_refused_replacement_changes_nothing(shell, stopped, words, status, message):
    before = urls(shell)
    for node in stopped:
        shell.cluster.members[node].stop()
    assert shell.run("member", "replace", *words) == (status, b"")
    assert message in shell.error
    assert urls(shell) == before


def test_force_replaces_a_healthy_member(shell):
    status, out = shell.run("member", "replace", "2", "--force")
    assert status == 0
    assert out.startswith(b"member 2 is removed\nmember 4 is added, as a learner\nkvdb")


def test_a_running_member_is_replaced_only_if_damaged():
    member = Member(3, THIRD, "follower", connected=True)
    assert {one.value for one in Condition} > DAMAGE
    _check_replacement(evolve(member, conditions=["store-damaged"]), THIRD)
    with pytest.raises(Refused):
        _check_replacement(evolve(member, conditions=["catching-up"]), THIRD)


@pytest.mark.parametrize(
    "words",
    [["4"], ["http://a:1", "http://b:1"], ["http://a:1", "--idempotency-key=k"]],
)
def test_wrong_uses_of_add(shell, words):
    assert shell.run("member", "add", *words) == (2, b"")


@pytest.mark.parametrize(
    "others, url, port",
    [
        ([("a:2380", "a:2379"), ("b:2380", "b:2379")], "c:2380", 2379),
        ([("a:10", "a:11"), ("a:20", "a:21")], "a:30", 31),
        ([("a:10", "a:11"), ("a:12", "a:50")], "a:9", 13),
        ([("a:10", None)], "b:65535", 65534),
    ],
)
def test_the_client_port_is_like_the_others(others, url, port):
    members = [
        Member(n, f"http://{peer}", "follower", client_url=own and f"http://{own}")
        for n, (peer, own) in enumerate(others, 1)
    ]
    found = _plain_instructions(NewMember(9, f"http://{url}", members), False)
    assert parsed(found.commands[0]).port == port
