"""The client's calls, on a cluster in memory and on faulty members."""

from __future__ import annotations

import base64
import io
import json
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred, gatherResults

from kvdb.client import (
    BadRequest,
    Client,
    Compacted,
    Conflict,
    Forbidden,
    NoSpace,
    NotFound,
    OutcomeUnknown,
    Refused,
    Unauthorized,
    Unavailable,
    UnexpectedResponse,
)
from kvdb.client.errors import RETRY_STATUSES
from kvdb.client.network.calls import MAX_REQUESTS
from kvdb.client.testing import FakeCluster, NeverFinished
from kvdb.core.backup.file_format import BackupReader
from kvdb.core.database import OutcomeUnknown as UnknownInside
from kvdb.core.database import Unavailable as UnavailableInside
from tests.client.scripted import answer, backup, cut, put_script, stream, then_cut

PROBLEM = b'{"detail": "why", "hint": "what to do"}'


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
def client(cluster: FakeCluster) -> Client:
    return cluster.client()


# Keys.


def test_put_get_and_delete(cluster: FakeCluster, client: Client) -> None:
    assert cluster.run(client.put("/k", b"v")) == 2
    found = cluster.run(client.get("/k"))
    assert (found.value, found.revision) == (b"v", 2)
    assert cluster.run(client.put(b"/k", b"")) == 3
    assert cluster.run(client.get("/k", stale=True)).value == b""
    assert cluster.run(client.get("/k", revision=2)).value == b"v"
    assert cluster.run(client.delete("/k")) == 4
    with pytest.raises(NotFound, match="key not found: '/k'") as caught:
        cluster.run(client.get("/k"))
    assert caught.value.key == b"/k"
    assert (caught.value.status, caught.value.endpoint) == (404, cluster.endpoints[0])
    with pytest.raises(NotFound) as caught:
        cluster.run(client.delete(b"/k\n\xff"))
    assert str(caught.value).isprintable()
    assert caught.value.key == b"/k\n\xff"


def test_conditional_writes(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(Conflict) as absent:
        cluster.run(client.put("/k", b"0", if_present=True))
    assert absent.value.revision == 0
    assert cluster.run(client.compare_and_set("/k", b"1", 0)) == 2
    with pytest.raises(Conflict) as there:
        cluster.run(client.compare_and_set("/k", b"2", 0))
    assert there.value.revision == 2
    assert cluster.run(client.compare_and_set("/k", b"2", 2)) == 3
    with pytest.raises(Conflict):
        cluster.run(client.delete("/k", if_revision=2))
    assert cluster.run(client.put("/k", b"3", if_present=True)) == 4
    assert cluster.run(client.delete("/k", if_revision=4)) == 5


def test_compacted_revisions(cluster: FakeCluster, client: Client) -> None:
    for value in (b"1", b"2", b"3"):
        cluster.run(client.put("/k", value))
    cluster.compact(3)
    with pytest.raises(Compacted):
        cluster.run(client.get("/k", revision=2))
    assert cluster.run(client.get("/k", revision=3)).value == b"2"


def test_listing_follows_pages(cluster: FakeCluster, client: Client) -> None:
    for number in range(250):
        cluster.run(client.put(f"/many/{number:03}", b"%d" % number))
    cluster.run(client.put("/other", b""))

    async def pages(**more: Any) -> list[int]:
        found = client.pages("/many/", **more)
        return [len(page.entries) async for page in found]

    async def keys(**more: Any) -> list[bytes]:
        return [entry.key async for entry in client.list("/many/", **more)]

    assert cluster.run(pages()) == [100, 100, 50]
    assert cluster.run(pages(page_keys=1000)) == [250]
    wanted = [b"/many/%03d" % number for number in range(250)]
    assert cluster.run(keys()) == wanted
    assert cluster.run(keys(start="/many/248", stale=True)) == wanted[248:]

    async def bare() -> Any:
        return await anext(client.pages("/many/", keys_only=True, page_keys=1))

    page = cluster.run(bare())
    assert (page.revision, page.next) == (252, b"/many/001")
    [entry] = page.entries
    assert (entry.value, entry.mod_revision, entry.version) == (None, 2, 1)


def test_listing_that_goes_backwards_is_an_error(
    cluster: FakeCluster, client: Client
) -> None:
    page = json.dumps({"revision": 1, "keys": [], "next": "/"}).encode()
    put_script(cluster, 1, answer(200, page))

    async def pages() -> int:
        return len([page async for page in client.pages()])

    with pytest.raises(UnexpectedResponse, match="before this one"):
        cluster.run(pages())


# Choice of the member.


def test_failover_from_a_stopped_member(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.put("/k", b"v"))
    cluster.members[1].stop()
    assert cluster.run(client.get("/k")).value == b"v"
    assert cluster.reactor.seconds() == 0, "there was no need to wait"


def test_failover_after_408(cluster: FakeCluster, client: Client) -> None:
    put_script(cluster, 1, answer(408, PROBLEM))
    assert cluster.run(client.put("/k", b"v")) == 2


def test_requests_to_one_member_time_out(
    cluster: FakeCluster,
) -> None:
    cluster.members[1].freeze()
    client = cluster.client(timeout=1)
    with pytest.raises(Unavailable):
        cluster.run(client.status(cluster.endpoints[0]))
    assert not cluster.run(client.health(cluster.endpoints[0])).healthy
    assert cluster.reactor.seconds() == pytest.approx(2)


def test_failover_from_a_full_disk(cluster: FakeCluster, client: Client) -> None:
    cluster.members[1].is_full = True
    assert cluster.run(client.put("/k", b"v")) == 2
    assert client._calls.endpoints.current == cluster.endpoints[1]
    cluster.run(client.add_member(4, "http://10.0.0.4:12379"))
    # It stays with the member that had space, for reads as well.
    found = cluster.run(client.get("/k"))
    assert found.value == b"v"
    assert client._calls.endpoints.current == cluster.endpoints[1]


def test_all_disks_full_fails_without_waiting(
    cluster: FakeCluster, client: Client
) -> None:
    for member in cluster.members.values():
        member.is_full = True
    before = cluster.reactor.seconds()
    with pytest.raises(NoSpace, match="no space on the disk") as caught:
        cluster.run(client.put("/k", b"v"))
    assert caught.value.status == 507
    assert all(url in str(caught.value) for url in cluster.endpoints)
    assert cluster.reactor.seconds() - before < 1.0
    cluster.members[3].is_full = False
    assert cluster.run(client.put("/k", b"v")) == 2


def test_one_full_disk_and_stopped_members_are_unavailable(
    cluster: FakeCluster, client: Client
) -> None:
    put_script(cluster, 1, answer(507, PROBLEM))
    for number in (2, 3):
        cluster.members[number].stop()
    with pytest.raises(Unavailable) as caught:
        cluster.run(client.put("/k", b"v"))
    assert type(caught.value) is Unavailable
    assert "why" in str(caught.value)


@pytest.mark.parametrize("status", sorted(RETRY_STATUSES))
def test_refused_requests_go_to_another_member(
    cluster: FakeCluster, client: Client, status: int
) -> None:
    put_script(cluster, 1, answer(status, PROBLEM))
    assert cluster.run(client.put("/k", b"v")) == 2
    assert client._calls.endpoints.current == cluster.endpoints[1]


def test_failover_after_503(cluster: FakeCluster, client: Client) -> None:
    cluster.members[1].failure = UnavailableInside("too busy")
    assert cluster.run(client.put("/k", b"v")) == 2


def test_failover_from_a_silent_member(cluster: FakeCluster, client: Client) -> None:
    cluster.members[1].freeze()
    assert cluster.run(client.put("/k", b"v")) == 2
    assert cluster.reactor.seconds() == pytest.approx(3)
    cluster.run(client.get("/k"))
    assert cluster.reactor.seconds() == pytest.approx(3), "it was not asked again"


def test_without_a_majority_calls_time_out(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.members[1].stop()
    cluster.members[2].stop()
    with pytest.raises(Unavailable) as caught:
        cluster.run(client.put("/k", b"v"))
    assert cluster.reactor.seconds() == pytest.approx(10, abs=0.1)
    text = str(caught.value)
    assert "http://member1.test:12380: connection refused" in text
    assert "http://member3.test:12380: no leader is known" in text
    assert "majority" in caught.value.hint
    cluster.members[1].start()
    assert cluster.run(client.put("/k", b"v")) == 2


def test_a_call_waits_for_the_cluster_to_recover(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.members[1].stop()
    cluster.members[2].stop()
    cluster.reactor.callLater(5, cluster.members[2].start)
    assert cluster.run(client.put("/k", b"v")) == 2
    assert 5 <= cluster.reactor.seconds() <= 6.1


def test_concurrent_requests_are_bounded(cluster: FakeCluster, client: Client) -> None:
    calls = [
        Deferred.fromCoroutine(client.put(f"/{number}k", b""))
        for number in range(3 * MAX_REQUESTS)
    ]
    together: Any = gatherResults(calls)
    assert sorted(cluster.run(together)) == list(range(2, 3 * MAX_REQUESTS + 2))


def test_a_request_that_was_never_sent_is_unavailable(
    cluster: FakeCluster,
) -> None:
    client = cluster.client(timeout=2, attempt_timeout=2)
    for member in cluster.members.values():
        member.freeze()
    first = [Deferred.fromCoroutine(client.put("/k", b"")) for _ in range(MAX_REQUESTS)]
    for one in first:
        one.addErrback(lambda failure: failure.trap(OutcomeUnknown))
    with pytest.raises(Unavailable):
        cluster.run(client.put("/k", b""))


def test_a_cancelled_call_is_not_retried(cluster: FakeCluster, client: Client) -> None:
    for member in cluster.members.values():
        member.freeze()
    call = Deferred.fromCoroutine(client.put("/k", b""))
    cluster.advance(0.1)
    call.cancel()
    with pytest.raises(CancelledError):
        cluster.run(call)
    for member in cluster.members.values():
        member.thaw()
    with pytest.raises(NotFound):
        cluster.run(client.get("/k"))


# Outcomes of writes.


def test_a_write_with_a_lost_response_is_applied_once(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.members[1].responses_to_lose = 1
    assert cluster.run(client.put("/k", b"v")) == 2
    assert cluster.store.revision == 2
    cluster.members[2].responses_to_lose = 1
    assert cluster.run(client.compare_and_set("/k", b"w", 2)) == 3
    cluster.members[3].responses_to_lose = 1
    assert cluster.run(client.delete("/k")) == 4
    assert cluster.store.revision == 4


def test_a_write_without_a_response_has_an_unknown_outcome(
    cluster: FakeCluster, client: Client
) -> None:
    for member in cluster.members.values():
        member.responses_to_lose = 10**6
    with pytest.raises(OutcomeUnknown) as caught:
        cluster.run(client.put("/k", b"v"))
    for member in cluster.members.values():
        member.responses_to_lose = 0
    token = caught.value.idempotency_key
    assert cluster.run(client.put("/k", b"v", idempotency_key=token)) == 2
    assert cluster.store.revision == 2


def test_after_504_another_member_is_asked(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.members[1].failure = UnknownInside("it was not in time")
    assert cluster.run(client.put("/k", b"v")) == 2
    for member in cluster.members.values():
        member.failure = UnknownInside("it was not in time")
    with pytest.raises(OutcomeUnknown, match="not in time"):
        cluster.run(client.put("/k", b"v"))
    with pytest.raises(Unavailable):
        cluster.run(client.status("http://unknown.test:1"))


def test_a_refusal_does_not_settle_an_earlier_attempt(
    cluster: FakeCluster, client: Client
) -> None:
    put_script(cluster, 1, cut)
    put_script(cluster, 2, answer(403, PROBLEM))
    with pytest.raises(OutcomeUnknown, match="why"):
        cluster.run(client.put("/k", b"v"))
    with pytest.raises(Forbidden):
        cluster.run(client.put("/k", b"v"))


@pytest.mark.parametrize("status", [500, 501, 502, 504, 508, 520, 524, 599])
def test_server_errors_leave_the_outcome_unknown(
    cluster: FakeCluster, status: int
) -> None:
    put_script(cluster, 1, answer(status))
    lone = cluster.client(cluster.endpoints[:1], timeout=0.5)
    with pytest.raises(OutcomeUnknown, match=str(status)):
        cluster.run(lone.put("/k", b"v"))
    with pytest.raises(Unavailable, match=str(status)):
        cluster.run(lone.get("/k"))


def test_reads_never_have_an_unknown_outcome(cluster: FakeCluster) -> None:
    [url] = cluster.endpoints[:1]
    client = cluster.client([url])
    put_script(cluster, 1, answer(504, PROBLEM))
    for read in (client.get("/k"), client.status(url), client.health(url)):
        with pytest.raises(Unavailable, match="why"):
            cluster.run(read)


def test_a_response_without_a_revision_leaves_the_outcome_unknown(
    cluster: FakeCluster, client: Client
) -> None:
    put_script(cluster, 1, answer(204))
    with pytest.raises(OutcomeUnknown, match="ETag") as caught:
        cluster.run(client.put("/k", b"v", idempotency_key="mine"))
    assert caught.value.idempotency_key == "mine"


@pytest.mark.parametrize("token", ["mine", '"', '"mine"', 'mine"'])
def test_an_unknown_outcome_has_the_idempotency_key(
    cluster: FakeCluster, client: Client, token: str
) -> None:
    cluster.members[1].responses_to_lose = 1
    lone = cluster.client(cluster.endpoints[:1], timeout=0.01)
    cluster.members[1].latency = 0.004
    with pytest.raises(OutcomeUnknown) as caught:
        cluster.run(lone.put("/k", b"v", idempotency_key=token))
    assert caught.value.idempotency_key == token
    assert "same idempotency key" in caught.value.hint
    again = client.put("/k", b"v", idempotency_key=caught.value.idempotency_key)
    assert cluster.run(again) == 2


def test_an_unknown_removal_has_no_idempotency_key(
    cluster: FakeCluster, client: Client
) -> None:
    for member in cluster.members.values():
        member.failure = UnknownInside("it was not in time")
    with pytest.raises(OutcomeUnknown) as caught:
        cluster.run(client.remove_member(3))
    assert caught.value.idempotency_key == ""
    assert caught.value.hint == "Check the current state before retrying."


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (400, BadRequest),
        (401, Unauthorized),
        (403, Forbidden),
        (409, Refused),
        (413, BadRequest),
        (302, UnexpectedResponse),
    ],
)
def test_refusals_are_not_retried(
    cluster: FakeCluster, client: Client, status: int, kind: type[Exception]
) -> None:
    script = put_script(cluster, 1, answer(status, PROBLEM, Location="http://x.test/"))
    with pytest.raises(kind, match="why"):
        cluster.run(client.put("/k", b"v"))
    assert len(script.requests) == 1


@pytest.mark.parametrize(
    "broken",
    [
        cut,
        then_cut(b""),
        then_cut(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\nETag: "),
        then_cut(b'HTTP/1.1 200 OK\r\nContent-Length: 10\r\nETag: "1"\r\n\r\nhalf'),
        then_cut(b'HTTP/1.1 200 OK\r\nETag: "1"\r\n\r\nwithout a length'),
        then_cut(stream(b"not all", whole=False)),
        b"SSH-2.0-OpenSSH\r\n\r\n",
        None,
    ],
)
def test_truncated_responses(cluster: FakeCluster, client: Client, broken: Any) -> None:
    cluster.run(client.put("/k", b"value"))
    fresh = cluster.client()
    put_script(cluster, 1, broken)
    assert cluster.run(fresh.get("/k")).value == b"value"


def test_responses_without_a_revision_are_not_from_kvdb(
    cluster: FakeCluster, client: Client
) -> None:
    put_script(cluster, 1, answer(200, b"hello"))
    with pytest.raises(UnexpectedResponse, match="ETag"):
        cluster.run(client.get("/k"))
    put_script(cluster, 2, answer(200, b"<html>"))
    with pytest.raises(UnexpectedResponse, match="not valid JSON"):
        cluster.run(cluster.client([cluster.endpoints[1]]).status())


def test_endless_responses_are_aborted(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvdb.client.network.transport.MAX_RECEIVED_BYTES", 1000)
    put_script(cluster, 1, stream(b"x" * 1001, whole=False))
    with pytest.raises(NotFound):
        cluster.run(client.get("/k"))  # the member id of another one


# Credentials.


@pytest.mark.parametrize(
    ("more", "header"),
    [
        ({"token": "abc"}, b"Bearer abc"),
        (
            {"user": "ann", "password": "p:ä"},
            b"Basic " + base64.b64encode("ann:p:ä".encode()),
        ),
    ],
)
def test_credentials_are_sent_with_each_request(
    cluster: FakeCluster, more: dict[str, str], header: bytes
) -> None:
    client = cluster.client(**more)
    script = put_script(cluster, 1, answer(204, b"", ETag='"1"'))
    cluster.run(client.put("/k", b"v"))
    assert b"Authorization: " + header + b"\r\n" in script.requests[0]


def test_each_write_has_its_own_idempotency_key(
    cluster: FakeCluster, client: Client
) -> None:
    script = put_script(cluster, 1, answer(204, b"", ETag='"1"'))
    for _ in range(2):
        cluster.run(client.put("/k", b"v"))
    cluster.run(client.put("/k", b"v", idempotency_key="mine"))
    first, second, third = (
        line
        for request in script.requests
        for line in request.split(b"\r\n")
        if line.lower().startswith(b"idempotency-key")
    )
    assert first != second
    assert third == b'Idempotency-Key: "mine"'


def test_ipv6_endpoints(cluster: FakeCluster) -> None:
    cluster.members[2].url = "http://[2001:db8::1]:12380"
    client = cluster.client(["[2001:db8::1]:12380"])
    key = b"/\xff %41%2f?#[::1]"
    assert cluster.run(client.put(key, b"v")) == 2
    assert cluster.run(client.get(key)).value == b"v"
    assert cluster.run(client.status(client.endpoints[0])).id == 2


def test_credentials_are_not_logged(cluster: FakeCluster) -> None:
    client = cluster.client(token="secret")
    assert "secret" not in repr(client._calls)
    with pytest.raises(ValueError, match="cannot contain credentials") as caught:
        cluster.client(["http://ann:secret@h:1"])
    assert "secret" not in str(caught.value)


# The cluster.


def test_add_and_remove_members(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.add_member(4, "http://h:4"))
    roles = {m.id: m.role for m in cluster.run(client.members())}
    assert roles == {1: "leader", 2: "follower", 3: "follower", 4: "learner"}
    cluster.advance(2)
    assert {m.role for m in cluster.run(client.members())} == {"leader", "follower"}
    with pytest.raises(Refused, match="exists"):
        cluster.run(client.add_member(4, "http://h:4"))
    cluster.run(client.remove_member(4))
    with pytest.raises(NotFound):
        cluster.run(client.remove_member(4))
    with pytest.raises(BadRequest):
        cluster.run(client.add_member(5, "no url"))


def test_a_removal_with_a_lost_response_succeeds(
    cluster: FakeCluster, client: Client
) -> None:
    script = put_script(cluster, 1, cut)
    cluster.remove(3)
    cluster.run(client.remove_member(3))
    assert b"idempotency" not in script.requests[0].lower(), "it would not be checked"


def test_lag_comes_from_the_leader(cluster: FakeCluster, client: Client) -> None:
    cluster.hand_over(2)
    seen = cluster.run(client.members())
    assert {m.lag for m in seen} == {None}
    seen = cluster.run(client.members(of_leader=True))
    assert {m.lag for m in seen} == {0}
    one = cluster.client([cluster.endpoints[2]])
    assert {m.lag for m in cluster.run(one.members(of_leader=True))} == {0}
    cluster.members[1].stop()
    cluster.members[2].stop()
    assert {m.lag for m in cluster.run(one.members(of_leader=True))} == {None}


def test_leadership_is_handed_over(cluster: FakeCluster, client: Client) -> None:
    assert cluster.run(client.transfer_leadership(3)) == 3
    assert cluster.run(client.transfer_leadership()) == 1
    with pytest.raises(NotFound):
        cluster.run(client.transfer_leadership(9))


def test_transfer_to_any_member_is_not_repeated(
    cluster: FakeCluster, client: Client
) -> None:
    put_script(cluster, 1, cut)
    with pytest.raises(OutcomeUnknown, match=r"closed|lost"):
        cluster.run(client.transfer_leadership())
    fresh = cluster.client()
    assert cluster.run(fresh.transfer_leadership(2)) == 2


def test_status_and_health(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.put("/k", b"v"))
    status = cluster.run(client.status())
    assert (status.id, status.role, status.leader, status.revision) == (
        *(1, "leader", 1, 2),
    )
    for ask in (client.status, client.health):
        with pytest.raises(ValueError, match="cannot contain credentials"):
            cluster.run(ask("http://u:secret@h:1"))
    other = cluster.run(client.status(cluster.endpoints[1]))
    assert (other.id, other.role, [m.id for m in other.members]) == (
        *(2, "follower", [1, 2, 3]),
    )
    assert cluster.run(client.health()).healthy
    cluster.members[1].stop()
    cluster.members[2].stop()
    gone = cluster.run(client.health(cluster.endpoints[0]))
    assert (gone.healthy, gone.reason) == (False, "connection refused")
    alone = cluster.run(client.health(cluster.endpoints[2]))
    assert (alone.healthy, alone.reason) == (False, "no leader is known")
    with pytest.raises(Unavailable, match="connection refused"):
        cluster.run(client.status(cluster.endpoints[0]))
    put_script(cluster, 3, answer(401, PROBLEM))
    cluster.members[3].cut()
    with pytest.raises(Unauthorized):
        cluster.run(client.health(cluster.endpoints[2]))
    with pytest.raises(Unauthorized):
        cluster.run(client.status(cluster.endpoints[2]))


# Snapshots.


def test_snapshots_are_streamed(cluster: FakeCluster, client: Client) -> None:
    whole = backup(bytes(range(256)) * 4000)
    pieces = [whole[i : i + 100_001] for i in range(0, len(whole), 100_001)]
    put_script(cluster, 1, stream(*pieces))
    file = io.BytesIO()
    told: list[int] = []
    size = cluster.run(client.snapshot(file, progress=told.append))
    assert file.getvalue() == whole
    assert size == len(whole) == told[-1]
    assert told == sorted(told)


def test_a_snapshot_can_be_read_by_kvdb(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.put("/k", b"v"))
    file = io.BytesIO()
    cluster.run(client.snapshot(file))
    reader = BackupReader()
    for _ in reader.feed(file.getvalue()):
        pass
    assert reader.finish().revision == 2


WHOLE = backup(b"some bytes")


@pytest.mark.parametrize(
    ("broken", "why"),
    [
        (then_cut(stream(b"half", whole=False)), "interrupted after 4 bytes: conn"),
        (stream(b"half", whole=False), "no data received for 30 s"),
        (stream(b"half"), "after 4 bytes: its end is missing"),
        (stream(WHOLE[:-1]), "its end is missing"),
        (stream(b"S" + WHOLE[1:]), "its end is missing"),
        (stream(WHOLE + b"\n"), "its end is missing"),
    ],
)
def test_truncated_snapshots_are_errors(
    cluster: FakeCluster, client: Client, broken: Any, why: str
) -> None:
    put_script(cluster, 1, broken)
    with pytest.raises(Unavailable, match=why):
        cluster.run(client.snapshot(io.BytesIO()))


def test_snapshot_failover(cluster: FakeCluster, client: Client) -> None:
    put_script(cluster, 1, answer(503, PROBLEM))
    put_script(cluster, 2, stream(WHOLE))
    assert cluster.run(client.snapshot(io.BytesIO())) == 46
    put_script(cluster, 3, answer(403, PROBLEM))
    with pytest.raises(Forbidden):
        cluster.run(cluster.client([cluster.endpoints[2]]).snapshot(io.BytesIO()))
    for node in (1, 2, 3):
        cluster.members[node].stop()
    with pytest.raises(Unavailable, match="refused"):
        cluster.run(client.snapshot(io.BytesIO()))


def test_the_fake_cluster_reports_what_never_finishes(cluster: FakeCluster) -> None:
    waiting: Deferred[None] = Deferred()
    with pytest.raises(NeverFinished):
        cluster.run(waiting, seconds=10)


def test_leaving_the_context_closes_the_client(cluster: FakeCluster) -> None:
    async def use() -> int:
        async with cluster.client() as client:
            return await client.put("/k", b"")

    assert cluster.run(use()) == 2
