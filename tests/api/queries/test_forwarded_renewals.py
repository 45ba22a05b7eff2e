"""Renewals through a follower that receives no entries, and so applies nothing."""

import base64
import json

import pytest
from twisted.internet.defer import maybeDeferred

from kvdb.common.key_range import with_prefix
from kvdb.common.lanes import Lane, Turns
from kvdb.core.access.guard import Guard
from kvdb.core.access.rules import Access, Principal, User
from kvdb.core.access.secrets import Hashed, parse_hashed
from kvdb.core.database import NoLeader, OutcomeUnknown
from kvdb.core.health import Condition
from kvdb.core.node import leader_calls
from kvdb.core.node.reads import ReaderKind, Reads
from kvdb.core.raft.messages import MessageType
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from kvdb.core.store.commands import GrantLease, Put
from tests.core.node.cluster import Cluster, Wire
from tests.core.node.served import Served
from tests.support.access_files import cheap
from tests.support.accounts import account_changes
from tests.support.local_database import Conversation

LEASE, TTL = 7, 60
PATH = f"/_/leases/{LEASE:016x}"
GRANTS = {name: [(KeyRight.WRITE, with_prefix(name.encode()))] for name in ("al", "bo")}


class Lagging:
    """
    A cluster with a lease of the user `al`, which one follower does not know.

    @ivar lost: the types of the messages that do not reach that follower.
    @ivar calls: the calls that were sent to a leader.
    """

    def __init__(self, monkeypatch, files=None):
        self.cluster = cluster = Cluster(3)
        cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()))
        cluster.run(0.3)
        self.leader = cluster.leader()
        self.slow, self.other = (n for n in cluster.nodes() if n is not self.leader)
        self.guards, self.served = {}, {}
        for node in cluster.nodes():
            rules = files and files[node is self.slow]
            self.guards[node] = Guard(
                rules, cluster.clock, maybeDeferred, bytes, revoked=lambda why: None
            )
            self.served[node] = Served(cluster, node, self.guards[node])
        self.lost, self.calls = {MessageType.APP}, []
        send = Wire.send

        def send_some(wire, to, messages):
            self.calls += [one for one in messages if one.type is MessageType.CALL]
            if to == self.slow.raft.node_id:
                messages = [one for one in messages if one.type not in self.lost]
            if messages:
                send(wire, to, messages)

        monkeypatch.setattr(Wire, "send", send_some)
        self.write(GrantLease(LEASE, TTL), Put(b"al/key", b"", lease=LEASE))

    def write(self, *commands):
        for command in commands:
            self.cluster.result(self.leader.write(command))

    def enable_accounts(self):
        key = ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=b"k" * 32)
        self.write(*account_changes(GRANTS), key)

    def renewed_index(self):
        return self.leader.store.leases.by_id[LEASE].renewed_index

    def begin(self, target=PATH, header="", body=b""):
        talk = Conversation(self.served[self.slow].site)
        head = f"POST {target} HTTP/1.1\r\nHost: node\r\n{header}"
        talk.say(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        return talk

    def text_of(self, talk):
        self.cluster.until(lambda: b"}" in talk.transport.value())
        return talk.transport.value().decode()

    def post(self, header="", target=PATH):
        """The status of a renewal in the HTTP API."""
        return int(self.text_of(self.begin(target, header)).split()[1])

    def keep_alive(self, token=None):
        """The response to a renewal in etcd's API."""
        header = "" if token is None else f"Authorization: {token}\r\n"
        body = json.dumps({"ID": LEASE}).encode()
        return self.text_of(self.begin("/v3/lease/keepalive", header, body))

    def token(self, name):
        return self.guards[self.leader].token_of(name)


def basic(name, secret=None):
    encoded = base64.b64encode(f"{name}:{secret or name}".encode()).decode()
    return f"Authorization: Basic {encoded}\r\n"


@pytest.fixture
def lagging(monkeypatch):
    return Lagging(monkeypatch)


def test_a_lease_that_the_follower_does_not_know_is_renewed(lagging):
    before = lagging.renewed_index()
    assert lagging.post() == 200
    assert before < (before := lagging.renewed_index())
    assert f'"TTL":"{TTL}"' in lagging.keep_alive()
    assert before < lagging.renewed_index()
    assert lagging.post(target="/_/leases/0000000000000009") == 404
    assert LEASE not in lagging.slow.store.leases.by_id


def test_a_user_that_the_follower_does_not_know_renews_while_it_is_behind(lagging):
    """
    A renewal does not wait for the client's member to apply other writes: the leader
    checks it, and confirms it once it has committed.
    """
    lagging.enable_accounts()
    for _ in range(18):
        lagging.slow.report_received(
            lagging.leader.raft.node_id, lagging.leader.report()
        )
        lagging.cluster.run(0.5)
    assert Condition.BEHIND in lagging.slow.health.conditions
    assert lagging.post(basic("al")) == 200
    assert f'"TTL":"{TTL}"' in lagging.keep_alive(lagging.token("al"))


def test_the_leader_refuses_clients_without_the_permission(lagging):
    lagging.enable_accounts()
    before = lagging.renewed_index()
    headers = "", basic("al", "wrong"), basic("bo")
    assert [lagging.post(header) for header in headers] == [401, 401, 403]
    assert "user name is empty" in lagging.keep_alive()
    assert "invalid auth token" in lagging.keep_alive("nonsense")
    assert "permission denied" in lagging.keep_alive(lagging.token("bo"))
    assert lagging.renewed_index() == before


def test_a_leader_that_may_be_deposed_does_not_use_its_permissions(lagging):
    """Its successor may have revoked them."""
    lagging.enable_accounts()
    old, cluster = lagging.leader, lagging.cluster
    lagging.lost = set()
    cluster.settle()
    proposed = old.raft.status().last_index
    # The call still reaches it, but its heartbeats reach nobody.
    cluster.cut |= {(old.raft.node_id, node) for node in cluster.machines}
    talk = lagging.begin(header=basic("al"))
    cluster.run(0.05)
    assert lagging.calls
    assert old.raft.status().last_index == proposed
    assert not talk.transport.value()


def test_a_renewal_goes_to_the_next_leader(lagging):
    lagging.cluster.machines[lagging.leader.raft.node_id].crash()
    talk = lagging.begin()
    lagging.lost = set()  # the next leader needs it for a majority
    assert lagging.text_of(talk).split()[1] == "200"


@pytest.fixture
def checked(lagging, monkeypatch):
    """The secrets that any member checks, once all know the accounts."""
    lagging.lost = set()
    lagging.enable_accounts()
    lagging.cluster.settle()
    secrets, matches = [], Hashed.matches

    def note(hashed, secret):
        secrets.append(secret)
        return matches(hashed, secret)

    monkeypatch.setattr(Hashed, "matches", note)
    return secrets


def test_the_next_leader_does_not_check_a_password_again(lagging, checked):
    assert lagging.post(basic("al")) == 200
    successor = lagging.other.raft.node_id
    lagging.cluster.result(lagging.leader.transfer_leadership(successor))
    assert lagging.post(basic("al")) == 200
    assert lagging.calls[-1].to == successor
    assert checked == [b"al"]


def test_a_follower_vouches_in_vain_for_a_changed_password(lagging, checked):
    assert lagging.post(basic("al")) == 200
    lagging.lost = {MessageType.APP}
    for secret, statuses in (("new", [401, 200]), ("al", [200, 401])):
        hashed = cheap(secret.encode()).encode()
        lagging.write(ChangeAccounts(AccountChange.SET_SECRET, b"al", secret=hashed))
        assert [lagging.post(basic("al", one)) for one in ("al", "new")] == statuses


def test_a_renewal_is_sent_again_as_soon_as_the_leader_changes(lagging):
    lagging.lost = {MessageType.CALL_RESP}
    lagging.cluster.settle()
    talk = lagging.begin()
    lagging.cluster.run(0.1)
    lagging.lost = set()
    new = lagging.other.raft.node_id
    lagging.cluster.result(lagging.leader.transfer_leadership(new))
    lagging.cluster.run(0.3)  # much less than the wait for a response that may be lost
    assert [call.to for call in lagging.calls] == [lagging.leader.raft.node_id, new]
    assert talk.transport.value().split()[1] == b"200"


def test_a_refusal_after_a_lost_response_is_an_unknown_outcome(lagging):
    lagging.enable_accounts()
    before = lagging.renewed_index()
    lagging.lost.add(MessageType.CALL_RESP)
    talk = lagging.begin(header=basic("al"))
    lagging.cluster.run(0.1)
    assert lagging.renewed_index() > before
    lagging.write(ChangeAccounts(AccountChange.REVOKE_ROLE, b"al", b"al"))
    lagging.lost.remove(MessageType.CALL_RESP)
    assert lagging.text_of(talk).split()[1] == "504"
    assert lagging.post(basic("al")) == 403


def file_with(digest, prefix):
    user = User(parse_hashed(cheap(b"al")), Principal("al", write=(prefix,)))
    return Access({"al": user}, Principal(None), digest)


def test_a_secret_of_the_access_file_stays_on_the_follower(monkeypatch):
    lagging = Lagging(monkeypatch, [file_with(1, b"al")] * 2)
    assert lagging.post(basic("al")) == 200
    assert lagging.post(basic("al", "wrong")) == 401
    [call] = lagging.calls
    assert b"Basic" not in call.context


def test_a_follower_with_another_access_file_enforces_its_own(monkeypatch):
    lagging = Lagging(monkeypatch, [file_with(1, b"al"), file_with(2, b"other")])
    lagging.lost = set()
    assert lagging.post(basic("al")) == 403


def test_calls_beyond_the_window_wait_on_the_follower(lagging, monkeypatch):
    monkeypatch.setattr(leader_calls, "MAX_CALL_BYTES", 1)
    calls = [lagging.slow.call_leader(b"invalid") for _ in range(3)]
    assert len(lagging.calls) == 1
    assert [lagging.cluster.result(one) for one in calls] == [(b"", False)] * 3


def test_only_a_call_that_was_sent_has_an_unknown_outcome(lagging):
    cluster, slow = lagging.cluster, lagging.slow
    sent = slow.call_leader(b"")
    cluster.isolate(slow.raft.node_id)
    unsent = slow.call_leader(b"")
    with pytest.raises(OutcomeUnknown):
        cluster.result(sent)
    with pytest.raises(NoLeader):
        cluster.result(unsent)


@pytest.mark.parametrize("api", ["http", "etcd"])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_renewal_waits_behind_no_other_work(lagging, monkeypatch, api, is_forwarded):
    """The check of a renewal's permissions waits behind no ordinary read."""
    lagging.enable_accounts()
    if not is_forwarded:
        lagging.slow = lagging.leader
        lagging.lost.clear()
    full = [
        lane
        for turns in (served.site.turns for served in lagging.served.values())
        for lane in (turns, turns.requests, turns.reads)
    ]
    for kind in (Lane, Turns):
        monkeypatch.setattr(kind, "is_over", lambda lane: lane in full)
    monkeypatch.setattr(Lane, "wait", lambda *_: None)
    starve_ordinary_reads(monkeypatch)
    before = lagging.renewed_index()
    if api == "http":
        assert (lagging.post(basic("bo")), lagging.post(basic("al"))) == (403, 200)
    else:
        assert "permission denied" in lagging.keep_alive(lagging.token("bo"))
        assert f'"{TTL}"' in lagging.keep_alive(lagging.token("al"))
    assert lagging.renewed_index() > before


def test_probes_wait_behind_no_reads_of_clients(lagging, monkeypatch):
    starve_ordinary_reads(monkeypatch)
    lagging.cluster.run(15)
    talk = Conversation(lagging.served[lagging.leader].site)
    talk.say(b"GET /health HTTP/1.1\r\nHost: node\r\n\r\n")
    assert '"health":"true"' in lagging.text_of(talk)


def starve_ordinary_reads(monkeypatch):
    submit = Reads.submit

    def submit_if_urgent(reads, now, caller, kind):
        if kind is not ReaderKind.ORDINARY:
            submit(reads, now, caller, kind)

    monkeypatch.setattr(Reads, "submit", submit_if_urgent)
