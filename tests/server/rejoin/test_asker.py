"""Which verdict counts when members disagree."""

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.peer.rejoining import RejoinRequest, Ruling, Verdict
from kvdb.server.rejoin.asker import Asker

OWN, FOLLOWER, LEADER = (f"http://db{number}:1" for number in range(3))


class Members:
    """Stands in for `Exchanges`; a request to a member without a verdict stays due."""

    def __init__(self, verdicts):
        self.verdicts = verdicts

    def ask(self, url, frame, read):
        if url in self.verdicts:
            return succeed(self.verdicts[url])
        return Deferred()


def verdict_of(verdicts, listed=(FOLLOWER, LEADER), ticket=0, seconds=0):
    clock, found = Clock(), []
    request = RejoinRequest(
        identity=MemberIdentity(3, 5, 7, OWN), has_data=True, ticket=ticket
    )
    asking = Asker(clock, Members(verdicts), listed).ask(request, 1)
    Deferred.fromCoroutine(asking).addCallback(found.append)
    clock.advance(seconds)
    return found[0] if found else None


def ruling_of(verdicts, **details):
    verdict = verdict_of(verdicts, **details)
    return verdict and verdict.ruling


@pytest.mark.parametrize(
    ("of_follower", "of_leader", "ticket", "wanted"),
    [
        (Ruling.LOST, Ruling.AS_USUAL, 0, Ruling.LOST),
        (Ruling.LOST, Ruling.AS_USUAL, 1, Ruling.AS_USUAL),
        (Ruling.JOIN, Ruling.AS_USUAL, 0, Ruling.AS_USUAL),
        (Ruling.AS_USUAL, Ruling.JOIN, 0, Ruling.JOIN),
        (Ruling.JOIN, Ruling.UNKNOWN, 1, Ruling.JOIN),
    ],
)
def test_the_leader_has_the_last_word(of_follower, of_leader, ticket, wanted):
    verdicts = {
        FOLLOWER: Verdict(of_follower),
        LEADER: Verdict(of_leader, is_from_leader=True),
    }
    assert ruling_of(verdicts, ticket=ticket) is wanted


def test_a_leader_that_is_not_listed_is_asked_too():
    verdicts = {
        FOLLOWER: Verdict(Ruling.LOST, leader_url=LEADER),
        LEADER: Verdict(Ruling.JOIN, is_from_leader=True),
    }
    assert ruling_of(verdicts, listed=[FOLLOWER, "http://silent:1"]) is Ruling.JOIN


def test_a_leader_that_is_not_listed_overrules_a_damaged_member():
    damaged = "http://damaged:1"
    verdicts = {
        damaged: Verdict(Ruling.LOST),
        FOLLOWER: Verdict(Ruling.AS_USUAL, leader_url=LEADER),
        LEADER: Verdict(Ruling.AS_USUAL, is_from_leader=True),
    }
    found = ruling_of(verdicts, listed=[damaged, FOLLOWER], ticket=1)
    assert found is Ruling.AS_USUAL


def test_silence_and_failures_rule_nothing():
    verdicts = {FOLLOWER: "connection refused"}
    assert ruling_of(verdicts) is None
    assert ruling_of(verdicts, seconds=1) is Ruling.UNKNOWN


@pytest.mark.parametrize(
    ("other", "wanted"),
    [
        (Verdict(Ruling.UNKNOWN, has_no_data=True), True),
        (Verdict(Ruling.UNKNOWN), False),
        (Verdict(Ruling.LOST), False),
        ("connection refused", False),
        (None, False),
    ],
)
def test_nobody_has_data_only_if_all_say_so(other, wanted):
    verdicts = {FOLLOWER: Verdict(Ruling.UNKNOWN, has_no_data=True)}
    verdicts |= {LEADER: other} if other else {}
    assert verdict_of(verdicts, seconds=1).has_no_data is wanted
    assert not verdict_of({}, listed=()).has_no_data
