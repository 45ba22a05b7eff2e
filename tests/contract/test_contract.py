"""
The contract, checked for each path and transport; see `tests.contract`.

* A request takes the path that its row names: the commands that it proposes and the
  methods by which it reads the store are recorded.
* It requires a permission for every key, range and lease, in both branches of a
  transaction: each is withheld in turn, with the access file and with accounts.
* Unless it asks for a stale read, it sees every earlier write and revocation: the
  member applies them only during a read barrier or a write.
* A frequent write carries a permit instead of passing a read barrier.  Any change of
  the accounts that the member lacks voids it, and the request is then checked again.
* A read that waits for its turn is checked again afterwards.
* Each failure of the database becomes the same error on every path.
* The response has the current revision, and in etcd's API the current term: both change
  after the header was cached.
"""

import json
from functools import partial

import pytest
from attrs import evolve
from twisted.internet.task import deferLater

from kvdb.api.etcd.backend import shown_id
from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import METHODS
from kvdb.api.rest.endpoints import ENDPOINTS
from kvdb.api.rest.routes import endpoint_of
from kvdb.common.key_range import with_prefix
from kvdb.common.lanes import Lane, Turns
from kvdb.core import database
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.commands import Put
from kvdb.core.store.store_reads import StoreReads
from tests.contract.member import CHANGES, Member
from tests.contract.paths import (
    ETCD,
    HTTP,
    LEASE,
    PATHS,
    READ,
    STALE,
    USES_LEASE,
    WRITE,
)
from tests.support.access_files import cheap

ACCESS = ("open", "file", "accounts", "permits")

REVOCATION = ChangeAccounts(AccountChange.REVOKE_ROLE, b"user", b"user")
OTHER_CHANGE = ChangeAccounts(AccountChange.ADD_ROLE, b"other")

FAILURES = {
    database.Unavailable: (503, Code.UNAVAILABLE, "the reason"),
    database.TimedOut: (503, Code.UNAVAILABLE, "request timed out"),
    database.NoLeader: (503, Code.UNAVAILABLE, "no leader"),
    database.Stopping: (503, Code.UNAVAILABLE, "server stopped"),
    database.OutcomeUnknown: (504, Code.UNAVAILABLE, "request timed out"),
    database.NoSpace: (507, Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
    database.TooLong: (413, Code.INVALID_ARGUMENT, "request is too large"),
    database.NotCapable: (409, Code.FAILED_PRECONDITION, "the reason"),
}
"""For each error of a barrier or write: the HTTP status, and etcd's code and text."""

WITHOUT_DATA = {
    "top",
    *("members", "leader", "status", "whoami", "live", "ready", "health", "version"),
    *("metrics", "openapi", "rates", "ui"),
    "etcd",  # the JSON transport of the rows for etcd's API
}
"""The labels of the endpoints that neither read nor write keys or leases."""


def for_paths(condition=lambda path: True):
    """Run a test for these paths, over each of their transports."""
    return pytest.mark.parametrize(
        ("path", "transport"),
        [
            pytest.param(path, transport, id=f"{path.name}, {transport}")
            for path in PATHS
            if condition(path)
            for transport in path.transports
        ],
    )


@pytest.fixture
def start(path, transport, monkeypatch):
    """Starts a member whose `user` has, by default, just what the path requires."""
    for name, value in path.limits.items():
        monkeypatch.setattr(name, value)

    def start(access, rights=None, is_traced=False):
        rights = path.needs.split() if rights is None else rights
        return Member(path, transport, access, rights, is_traced)

    return start


def ask_as_allowed(member):
    return member.ask("root" if member.path.needs == "admin" else "user")


def served(member):
    """The answer to a client that has the permissions, which must be a success."""
    answer = ask_as_allowed(member)
    assert not answer.error, (member.access, answer)
    return answer


def assert_refused(member, user, statuses):
    """The request fails with one of these statuses, and nothing is applied or sent."""
    answer = member.ask(user)
    assert answer.status in statuses, (member.access, answer)
    assert not member.database.writes
    if member.path.is_etcd:
        assert answer.body == []
    else:
        assert "etag" not in answer.headers


# The table is complete.


def test_every_method_for_keys_and_leases_has_a_path():
    services = ("etcdserverpb.KV/", "etcdserverpb.Lease/")
    methods = {name for name in METHODS if name.startswith(services)}
    assert {f"etcdserverpb.{path.target}" for path in ETCD} == methods


def test_every_endpoint_for_keys_and_leases_has_a_path():
    covered = [endpoint_of(*p.target.split("?")[0].encode().split()) for p in HTTP]
    missing = [
        (row.method, row.path)
        for row in ENDPOINTS
        if row.label not in WITHOUT_DATA
        # Changes of the membership share their addresses and their label with keys.
        and row.handler.__module__ != "kvdb.api.rest.handlers.members"
        and row not in covered
    ]
    assert missing == []


@for_paths()
def test_the_request_takes_its_path(path, transport, start):
    for access in ACCESS:
        member = start(access, is_traced=True)
        served(member)
        assert member.database.trace == set(path.trace.split()), access
        if not path.is_etcd:
            assert member.has_used_fast_path == transport.startswith("fast"), access


# Permissions.


@pytest.mark.slow
@for_paths()
def test_every_permission_is_required(path, start):
    """That they are also sufficient is checked wherever a request is `served`."""
    needs = path.needs.split()
    denied = [Code.PERMISSION_DENIED if path.is_etcd else 403]
    for access in ("file", "accounts", "permits"):
        assert_refused(start(access), None, [Code.INVALID_ARGUMENT, 401])
        for need in needs:
            rights = [one for one in needs if one != need] + almost(need)
            member = start(access, rights)
            assert_refused(member, "user", denied)
            assert "write" not in member.database.steps, "a known refusal in the log"


def almost(need):
    """Permissions that come close to a required one, and must not replace it."""
    if need == "admin":
        return ["read:", "write:"]
    right, _, prefix = need.partition(":")
    other = f"{'write' if right == 'read' else 'read'}:{prefix}"
    return [other, f"{need}*"] if prefix.endswith("/") else [other]


@for_paths(lambda path: path.kind is not STALE and path.needs not in ("", "admin"))
def test_a_lagging_member_honors_a_revocation(path, start):
    for access in ("accounts", "permits"):
        member = start(access)
        member.database.unapplied = [REVOCATION]
        assert_refused(member, "user", [denial_on(path)])
        is_void = access == "permits" and path.has_permit
        assert member.database.permits == [False] * is_void


def denial_on(path):
    return Code.PERMISSION_DENIED if path.is_etcd else 403


# Permits.


@for_paths(lambda path: path.kind is WRITE)
def test_a_frequent_write_has_a_permit_instead_of_a_barrier(path, start):
    member = start("permits")
    served(member)
    assert member.database.permits == [True] * path.has_permit
    assert ("barrier" in member.database.steps) != path.has_permit


@for_paths(lambda path: path.has_permit)
def test_a_write_whose_permit_is_void_is_applied_once_without_one(start):
    current, lagging = start("permits"), start("permits")
    current.database.apply(OTHER_CHANGE)
    lagging.database.unapplied = [OTHER_CHANGE]
    assert served(lagging) == served(current)
    assert lagging.database.permits == [False]
    assert lagging.database.writes == current.database.writes
    assert "barrier" in lagging.database.steps


@for_paths(lambda path: path.has_permit and path.needs)
def test_a_lagging_member_honors_a_new_permission_at_once(path, start):
    """Each permission is withheld in turn, because some are checked by the handler."""
    needs = path.needs.split()
    for need in needs:
        member = start("permits", [one for one in needs if one != need])
        grant = ChangeAccounts(AccountChange.GRANT_ROLE, b"user", b"root")
        member.database.unapplied = [grant]
        served(member)


@for_paths(lambda path: path.has_permit)
def test_a_lagging_member_honors_a_new_password(path, start):
    member = start("permits")
    secret = cheap(b"new").encode()
    change = ChangeAccounts(AccountChange.SET_SECRET, b"user", secret=secret)
    member.database.unapplied = [change]
    assert_refused(member, "user", [Code.UNAUTHENTICATED if path.is_etcd else 401])
    assert member.database.permits == [False]


@for_paths(lambda path: path.has_permit and USES_LEASE in path.needs)
def test_a_lagging_member_honors_a_foreign_key_of_the_lease(path, start):
    for key in (b"/", b"/k/1", b"/z"):  # before, among and after the user's ranges
        member = start("permits")
        member.database.unapplied = [Put(key, b"", lease=LEASE)]
        assert_refused(member, "user", [denial_on(path)])
        assert member.database.permits == [False]


@for_paths(lambda path: path.has_permit)
def test_a_write_with_an_unknown_outcome_is_not_repeated(path, start):
    member = start("permits")
    member.database.failures = {"write": database.OutcomeUnknown("the reason")}
    assert member.ask("user").status == (Code.UNAVAILABLE if path.is_etcd else 504)
    assert member.database.steps == {"write"}


# Waits.


def after_a_wait(member, monkeypatch, happen):
    """
    The answer to a request that finds the lanes of reads busy, if `happen` is called
    while it waits for its first turn.
    """
    waits = []

    def turn(_):
        waits.append(None)
        return deferLater(member.clock, 0, happen if len(waits) == 1 else None)

    with monkeypatch.context() as patch:
        patch.setattr(Lane, "turn", turn)
        for lane in (Lane, Turns):
            patch.setattr(lane, "is_over", lambda _: True)
        patch.setattr(StoreReads, "is_quick_to_read", lambda *_: False)
        answer = member.ask("user")
    assert waits
    return answer


def reads_in_a_lane(path):
    return path.kind is not WRITE and "read:" in path.needs and path.name != "GET watch"


@for_paths(reads_in_a_lane)
def test_a_read_that_waits_for_its_turn_honors_a_revocation(path, start, monkeypatch):
    member = start("accounts")
    if path.needs != "read:":
        # The user keeps its role and all permissions but one.
        keys = with_prefix(path.needs.split()[-1].removeprefix("read:").encode())
        grant = KeyGrant(keys, KeyRight.READ)
        revocation = ChangeAccounts(AccountChange.REVOKE_KEYS, b"user", grant=grant)
    else:
        revocation = ChangeAccounts(AccountChange.REVOKE_ROLE, b"user", b"user")
    revoke = partial(member.database.apply, revocation, *CHANGES)
    answer = after_a_wait(member, monkeypatch, revoke)
    assert answer.status == (Code.PERMISSION_DENIED if path.is_etcd else 403)


@for_paths(lambda path: reads_in_a_lane(path) and path.kind is STALE)
def test_a_stale_read_that_waits_is_allowed_again(path, start, monkeypatch):
    def refuse():
        raise database.Unavailable("the reason")

    for access in ACCESS:
        member = start(access)
        fall_ill = partial(setattr, member.database, "begin_stale_read", refuse)
        answer = after_a_wait(member, monkeypatch, fall_ill)
        assert answer.status == (Code.UNAVAILABLE if path.is_etcd else 503), access


@pytest.mark.parametrize(
    ("target", "status"),
    [("POST /_/members/1/promote", 200), ("DELETE /_/members/1", 204)],
)
def test_a_change_of_members_honors_a_revocation_during_its_barrier(target, status):
    path = evolve(PATHS[0], target=target, body=None)
    member = Member(path, "klein", "accounts")
    member.database.apply(ChangeAccounts(AccountChange.GRANT_ROLE, b"user", b"root"))
    assert member.ask("user").status == status
    revocation = ChangeAccounts(AccountChange.REVOKE_ROLE, b"user", b"root")
    read_barrier = member.database.read_barrier

    def revoking_barrier():
        # The first barrier belongs to the check with which every request begins.
        if "barrier" in member.database.steps:
            member.database.unapplied.append(revocation)
        return read_barrier()

    member.database.steps.clear()
    vars(member.database)["read_barrier"] = revoking_barrier
    assert member.ask("user").status == 403
    assert len(member.database.asked) == 1


# The read barrier.


@pytest.mark.slow
@for_paths(lambda path: path.kind is not STALE)
def test_a_lagging_member_answers_like_a_current_one(path, start):
    """
    A member that lags behind gives the same responses as the leader over HTTP, gRPC and
    JSON, and refuses a user whose permission has been revoked.
    """
    for access in ACCESS:
        current, lagging = start(access), start(access)
        current.database.apply(*CHANGES)
        lagging.database.unapplied = list(CHANGES)
        expected = served(current)
        assert served(lagging) == expected, access
        if path.kind is READ:
            assert served(start(access)) != expected, "old data would go unnoticed"


@for_paths(lambda path: path.kind is STALE)
def test_a_stale_read_needs_no_leader_and_shows_what_is_applied(start):
    for access in ACCESS:
        member = start(access)
        before = served(member)
        member.database.apply(*CHANGES)
        assert served(member) != before, access
        assert member.database.steps == set(), access


# Failures.


@pytest.mark.slow
@for_paths(lambda path: path.kind is not STALE)
def test_each_failure_of_the_database_becomes_its_error(path, start):
    for access in ACCESS:
        healthy, member = start(access), start(access)
        expected = served(healthy)
        steps = healthy.database.steps
        assert ("write" if path.kind is WRITE else "barrier") in steps
        for step in sorted(steps):
            for kind, (status, code, text) in FAILURES.items():
                member.database.failures = {step: kind("the reason")}
                answer = ask_as_allowed(member)
                case = access, step, kind
                if path.is_etcd:
                    assert answer.status == code, case
                    assert (answer.error, answer.body) == (f"etcdserver: {text}", [])
                else:
                    assert answer.status == status, case
                    assert ("retry-after" in answer.headers) == (status == 503), case
        # The failures have changed nothing, and none of them is remembered.
        member.database.failures = {}
        member.database.random.seed(1)  # for the same ids of new leases
        assert served(member) == expected, access


# The header.


@for_paths(lambda path: path.has_revision)
def test_the_response_has_the_current_term_and_revision(path, start):
    # Without changes only the term differs from that of the cached header.
    for changes in ((), CHANGES):
        member = start("open")
        follower = member.database
        follower.apply(*changes)
        follower.current_term += 1
        follower.has_elections = True
        answer = served(member)
        if path.is_etcd:
            last = answer.body[-1]
            assert last.get("range_response", last)["header"] == {
                "cluster_id": "7",
                "member_id": str(shown_id(1, follower.store.id_rotation)),
                "revision": str(follower.store.revision),
                "raft_term": str(follower.current_term),
            }
        else:
            assert revision_in(answer) == follower.store.revision


def revision_in(answer):
    """The revision in a response of the HTTP API, which has no terms."""
    header = answer.headers.get("etag") or answer.headers.get("x-kvdb-revision")
    return int(header.strip('"')) if header else json.loads(answer.body)["revision"]
