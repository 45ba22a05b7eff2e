"""
Membership through etcd's API.  The literal responses and errors are those that etcd
3.4.23 gave to the same requests, with other ids.
"""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred, fail

from kvdb.api.etcd.backend import shown_id
from kvdb.api.etcd.messages import (
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
)
from kvdb.api.etcd.services.cluster import Cluster
from kvdb.client.testing import CATCH_UP_SECONDS, FakeCluster, _Database
from kvdb.core.database import MembershipRefused, QuorumAtRisk
from tests.api.etcd.calling import Api, backend_of


def shown(node_id: int) -> str:
    """A member's id in JSON."""
    return str(shown_id(node_id, 32))


HEADER = {"cluster_id": "193", "member_id": shown(1), "raft_term": "1"}
BAD_URLS = "etcdserver: given member URLs are invalid"
NOT_FOUND = "etcdserver: member not found"


def member(number: int, **more: Any) -> dict[str, Any]:
    """A member that has started, as JSON."""
    return {
        "ID": shown(number),
        "name": f"member-{number}",
        "peerURLs": [f"http://member{number}.test:12379"],
        "clientURLs": [f"http://member{number}.test:12380"],
        **more,
    }


@pytest.fixture
def fake() -> FakeCluster:
    return FakeCluster(2)


@pytest.fixture
def api(fake: FakeCluster) -> Api:
    database = _Database(fake, fake.members[1])
    cluster = Cluster(backend_of(database, fake.reactor))
    return Api(cluster.services(), fake.reactor)


def test_members_are_listed_without_a_revision(api: Api) -> None:
    expected = {"header": HEADER, "members": [member(1), member(2)]}
    assert api.call("Cluster/MemberList", MemberListRequest()) == expected


def test_an_added_member_gets_the_next_id(api: Api, fake: FakeCluster) -> None:
    third = member(3, isLearner=True)
    request = MemberAddRequest(peerURLs=["http://member3.test:12379/"])
    assert api.call("Cluster/MemberAdd", request) == {
        "header": HEADER,
        "member": third,
        "members": [member(1), member(2), third],
    }
    assert fake.members[3].peer_url == "http://member3.test:12379"
    removed = api.call("Cluster/MemberRemove", MemberRemoveRequest(ID=3))
    assert removed == {"header": HEADER, "members": [member(1), member(2)]}
    added = api.call("Cluster/MemberAdd", request)
    assert added["member"]["ID"] == shown(4)


def test_two_members_added_at_the_same_time(
    api: Api, fake: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The id was free when it was chosen."""
    add = _Database.add_member

    def late(self: Any, node_id: int, url: str, replica: bool) -> Deferred[None]:
        if node_id == 3:
            fake.add(3, "http://other:1", b"")
        return add(self, node_id, url, replica=replica)

    monkeypatch.setattr(_Database, "add_member", late)
    request = MemberAddRequest(peerURLs=["http://h:1"])
    assert api.call("Cluster/MemberAdd", request)["member"]["ID"] == shown(4)


def test_there_is_one_learner_at_a_time(api: Api, fake: FakeCluster) -> None:
    fake.add(3, "http://member3.test:12379", b"")
    learner = MemberAddRequest(peerURLs=["http://h:1"], isLearner=True)
    refused = "etcdserver: too many learner members in cluster"
    assert api.call("Cluster/MemberAdd", learner) == refused
    fake.advance(CATCH_UP_SECONDS)
    assert api.call("Cluster/MemberAdd", learner)["member"]["isLearner"]


def test_a_replica_stays_a_learner_until_it_is_promoted(
    api: Api, fake: FakeCluster
) -> None:
    for url in ("http://h:3", "http://h:4"):  # the first does not keep the second out
        api.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[url], isLearner=True))
    fake.advance(10 * CATCH_UP_SECONDS)
    fake.members[4].running = False
    assert api.call("Cluster/MemberPromote", MemberPromoteRequest(ID=4)) == (
        "etcdserver: can only promote a learner member which is in sync with leader"
    )
    assert fake.members[3].learner
    members = api.call("Cluster/MemberPromote", MemberPromoteRequest(ID=3))["members"]
    assert ["isLearner" in one for one in members] == [False, False, False, True]


def test_invalid_peer_urls(api: Api) -> None:
    taken = ["http://MEMBER2.test:12379"]
    for urls, text in (
        ([], BAD_URLS),
        (["127.0.0.1:5"], BAD_URLS),
        (["http://h:1", "http://h:2"], BAD_URLS),
        (taken, "etcdserver: Peer URLs already exists"),
    ):
        assert api.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=urls)) == text
        request = MemberUpdateRequest(ID=1, peerURLs=urls)
        assert api.call("Cluster/MemberUpdate", request) == text


def test_a_new_peer_url(api: Api) -> None:
    request = MemberUpdateRequest(ID=2, peerURLs=["http://h:1"])
    updated = member(2, peerURLs=["http://h:1"])
    assert api.call("Cluster/MemberUpdate", request) == {
        "header": HEADER,
        "members": [member(1), updated],
    }
    assert api.call("Cluster/MemberUpdate", request)["members"][1] == updated


def test_members_that_are_not_found(api: Api) -> None:
    update = MemberUpdateRequest(ID=5, peerURLs=["http://h:1"])
    assert api.call("Cluster/MemberUpdate", update) == NOT_FOUND
    assert api.call("Cluster/MemberRemove", MemberRemoveRequest(ID=5)) == NOT_FOUND
    assert api.call("Cluster/MemberPromote", MemberPromoteRequest(ID=5)) == NOT_FOUND


def test_learners_are_promoted_by_themselves(api: Api, fake: FakeCluster) -> None:
    def promote(number: int) -> Any:
        return api.call("Cluster/MemberPromote", MemberPromoteRequest(ID=number))

    fake.add(3, "http://member3.test:12379", b"")
    assert promote(3) == (
        "etcdserver: can only promote a learner member which is in sync with leader"
    )
    fake.advance(CATCH_UP_SECONDS)
    assert promote(3) == {
        "header": HEADER,
        "members": [member(1), member(2), member(3)],
    }
    assert promote(1) == "etcdserver: can only promote a learner member"


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            QuorumAtRisk("without member 2 the cluster would stop"),
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        (MembershipRefused("not now"), "etcdserver: not now"),
    ],
)
def test_refused_removals(
    api: Api, monkeypatch: pytest.MonkeyPatch, error: Exception, text: str
) -> None:
    monkeypatch.setattr(_Database, "remove_member", lambda *_: fail(error))
    assert api.call("Cluster/MemberRemove", MemberRemoveRequest(ID=2)) == text
