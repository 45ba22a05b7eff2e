"""Which writes get a permit.  `tests/contract` tries permits on every path."""

from types import SimpleNamespace

import pytest

from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import PutRequest
from kvdb.api.http.responses import Response
from kvdb.api.rest.handlers import keys
from kvdb.api.rights.permits import (
    MAX_PERMIT_BYTES,
    MAX_PERMIT_RANGES,
    permit_for,
    permit_revision,
)
from kvdb.common.key_range import with_prefix
from kvdb.common.tasks import ready
from kvdb.core.access.rules import Principal
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.commands import Put
from kvdb.core.store.transaction import PutKey, Transaction
from tests.api.activity.observed import APIS, Observed, basic
from tests.api.etcd.guarded_member import Lagging, Member
from tests.support.access_files import cheap
from tests.support.accounts import enable_accounts
from tests.support.local_database import Conversation, LocalDatabase

ALICE = basic("alice")
REVOCATION = ChangeAccounts(AccountChange.REVOKE_ROLE, b"alice", b"alice")
NEW_SECRET = ChangeAccounts(
    AccountChange.SET_SECRET, b"alice", secret=cheap(b"new").encode()
)


@pytest.fixture
def server():
    """A server that has caught up, and knows the password of alice."""
    server = Observed(accounts=True)
    server.get("fast", "/a/1", ALICE)
    server.lagging = Lagging(server)
    server.database.barriers = 0
    return server


def outcomes(server):
    fields = "outcome", "user", "claimed_user"
    return [tuple(map(line.get, fields)) for line in server.records()]


def test_a_permit_has_the_ranges_only_for_one_lease_and_within_limits():
    database = LocalDatabase()

    def permit(command, *prefixes):
        return permit_for(database, 1, Principal("ann", write=prefixes), command)

    leased = Put(b"/0", b"", lease=7)
    many = [b"/%d/" % number for number in range(MAX_PERMIT_RANGES + 1)]
    assert permit(leased, b"/0") == Permit(1, 7, [with_prefix(b"/0")])
    assert permit(leased, *many[1:]).lease == 7
    assert permit(leased, *many) is None
    assert permit(leased, b"/" * (MAX_PERMIT_BYTES // 2)).lease == 7
    assert permit(leased, b"/" * (MAX_PERMIT_BYTES // 2 + 1)) is None
    assert permit(Put(b"/0", b""), *many) == permit(leased, b"") == Permit(1)
    two = Transaction([], [PutKey(b"/0", b"", 7)], [PutKey(b"/0", b"", 8)])
    assert permit(two, b"/0") is None


def test_a_command_that_needs_a_current_store_gets_no_permit():
    database = SimpleNamespace(needs_current_store=lambda command: True)
    assert permit_for(database, 1, Principal("ann"), Put(b"k", b"")) is None


@pytest.mark.parametrize("api", APIS)
def test_a_member_gives_no_permit_in_an_earlier_format_or_out_of_touch(server, api):
    database = server.database
    for store_format, is_in_touch in (7, True), (8, False), (8, True):
        assert database.permits == []
        database.store.format_version = store_format
        database.gives_permits = is_in_touch
        server.put(api, "/a/1", login=ALICE)
    assert (database.permits, database.barriers) == ([True], 2)


def test_a_member_gives_no_permit_before_it_has_caught_up():
    member = Member()
    enable_accounts(member.database, {})
    assert permit_revision(member.database, member.guard) == 0
    member.token("root")
    revision = member.database.store.accounts.state.revision
    assert permit_revision(member.database, member.guard) == revision
    member.database.write(ChangeAccounts(AccountChange.DISABLE))
    assert permit_revision(member.database, member.guard) == 0


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize(
    ("change", "line"),
    [
        (ChangeAccounts(AccountChange.ADD_ROLE, b"other"), ("ok", "alice", None)),
        (REVOCATION, ("denied", "alice", None)),
        (NEW_SECRET, ("denied", None, "alice")),
    ],
)
def test_a_void_permit_leaves_one_true_line_in_the_audit_log(server, api, change, line):
    server.lagging.missing = [change]
    server.put(api, "/a/1", login=ALICE)
    assert server.database.permits == [False]
    assert outcomes(server) == [line]


@pytest.mark.parametrize("api", APIS)
def test_a_new_password_works_at_once_on_a_lagging_member(server, api):
    server.lagging.missing = [NEW_SECRET]
    server.put(api, "/a/1", login=basic("alice", "new"))
    assert outcomes(server) == [("ok", "alice", None)]


def test_the_certificate_of_a_deleted_user_writes_nothing():
    member = Member()
    enable_accounts(member.database, {"ann": [(KeyRight.WRITE, with_prefix(b"/"))]})
    member.token("root")
    Lagging(member).missing = [ChangeAccounts(AccountChange.DELETE_USER, b"ann")]
    error = member.call("KV/Put", PutRequest(key=b"/k"), certificate_name="ann")
    assert error.code == Code.PERMISSION_DENIED
    assert (member.database.permits, member.database.store.get(b"/k")) == (
        [False],
        None,
    )


def begin_put(server):
    talk = Conversation(server.site)
    head = f"PUT /a/1 HTTP/1.1\r\nHost: h\r\nAuthorization: {ALICE}\r\n"
    talk.say(f"{head}Content-Length: 1\r\nExpect: 100-continue\r\n\r\n".encode())
    server.run()
    talk.transport.clear()
    return talk


def status_after_body(server, talk):
    talk.say(b"v")
    server.run()
    [reply] = talk.replies()
    return reply.status


def test_a_slow_body_keeps_its_permit_while_nothing_changes(server):
    assert status_after_body(server, begin_put(server)) == 204
    assert (server.database.permits, server.database.barriers) == ([True], 0)


def test_a_slow_body_is_refused_only_after_a_barrier(server):
    talk = begin_put(server)
    server.database.write(REVOCATION)
    grant = ChangeAccounts(AccountChange.GRANT_ROLE, b"alice", b"alice")
    server.lagging.missing = [grant]
    assert status_after_body(server, talk) == 204
    assert (server.database.permits, server.database.barriers) == ([], 1)


def test_a_slow_body_loses_its_permit_when_the_member_is_cut_off(server):
    talk = begin_put(server)
    server.database.gives_permits = False
    server.lagging.missing = [REVOCATION]
    assert status_after_body(server, talk) == 403
    assert server.database.permits == []


def test_a_handler_that_forgets_to_commit_shows_a_revoked_user_nothing(
    server, monkeypatch
):
    monkeypatch.setattr(keys, "commit", lambda *_: ready(None))
    monkeypatch.setattr(keys, "written", lambda _: Response(200, b"stored data"))
    server.lagging.missing = [REVOCATION]
    [reply] = server.send("PUT /a/1", b"v", authorization=ALICE).replies()
    assert reply.status == 403


def test_later_commands_of_a_request_have_no_permit(server):
    """With a TTL, a put whose lease exists goes on with a grant and a plain put."""
    once = {"authorization": ALICE, "idempotency_key": "token"}
    server.send("POST /_/leases", {"ttl": 60}, **once)
    [reply] = server.send("PUT /a/1?ttl=60", b"v", **once).replies()
    assert reply.status == 204
    assert (server.database.permits, server.database.barriers) == ([True, True], 0)


def test_a_handler_that_asks_for_the_barrier_passes_all_checks(server, monkeypatch):
    served = []

    async def read(context, request, command):
        await context.barrier(request)
        served.append(request)

    monkeypatch.setattr(keys, "commit", read)
    server.lagging.missing = [REVOCATION]
    [reply] = server.send("PUT /a/1", b"v", authorization=ALICE).replies()
    assert (reply.status, served) == (403, [])


@pytest.mark.parametrize("header", [{}, {"if_match": '"1"'}])
def test_an_invalid_request_with_an_old_password_is_not_its_users(server, header):
    server.lagging.missing = [NEW_SECRET]
    server.send("POST /_/add?key=/a/1", b"body", authorization=ALICE, **header)
    assert outcomes(server) == [("denied", None, "alice")]
