"""Details of etcd's behaviour that its clients notice."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.api.etcd.backend import shown_id
from kvdb.api.etcd.calls import Caller
from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import METHODS, RangeResponse
from kvdb.core.database import NoLeader
from kvdb.core.store.commands import Compact, GrantLease, Put, SetAlarm
from kvdb.core.store.membership.member_ids import ID_ROTATION
from tests.api.etcd.calling import Stream, backend_of
from tests.api.etcd.guarded_member import Member
from tests.api.etcd.named_calls import ALL, call, with_keys
from tests.api.etcd.rights import BY_NAME
from tests.support.accounts import enable_accounts
from tests.support.earlier_release import as_left_by_earlier_release
from tests.support.local_database import Server


@pytest.fixture(scope="module")
def filled():
    return with_keys(600)


@pytest.mark.parametrize("limit", [0, 1, 256, 599, 600])
@pytest.mark.parametrize(
    "more",
    [
        {},
        {"keys_only": True},
        {"count_only": True},
        {"revision": 300},
        {"range_end": b""},
    ],
)
def test_chunks_merge_to_the_range(filled, limit, more):
    request = {**ALL, "limit": limit, **more}
    made, merged = call(filled, "RangeStream", request), RangeResponse()
    for one in made.sent:
        assert not (merged.HasField("header") or merged.count or merged.more)
        merged.MergeFrom(one.range_response)
    assert made.is_finished
    assert [merged] == call(filled, "Range", request).sent


@pytest.mark.parametrize(
    ("field", "code"),
    [
        ("sort_order", 12),
        ("sort_target", 12),
        ("min_mod_revision", 12),
        ("revision", 11),
    ],
)
def test_ranges_that_are_not_streamed(field, code):
    assert call(Member(), "RangeStream", {**ALL, field: 2}).error.code == code


@pytest.mark.parametrize("reads_on", [True, False])
def test_a_stream_waits_for_its_client_at_its_revision(reads_on):
    member, made, method = with_keys(600), Stream(), METHODS[BY_NAME["RangeStream"]]
    stream = member.services[method.name](made, Caller({}))
    stream.received(method.request(**ALL))
    stream.pause()
    member.database.write(Put(b"00599", b"later"))
    member.database.write(Compact(602))
    member.server.clock.advance(1)
    assert len(made.sent) == 1
    if reads_on:
        stream.resume()
        member.server.clock.advance(1)
        assert "00599" in str(made.sent) and "later" not in str(made.sent)
    stream.stopped()
    assert not member.database.store.open_ranges


@given(st.sets(st.integers(1, 2**31 - 1)))
def test_member_ids_differ_for_javascript(nodes):
    assert len({float(shown_id(one, ID_ROTATION)) for one in nodes}) == len(nodes)


def test_member_ids_stay_in_an_existing_cluster():
    new = Server()
    old = Server(store=as_left_by_earlier_release(Server().database.store.engines))
    for server, shown in ((new, 2**63 + 2**32), (old, 2**63 + 1)):
        backend = backend_of(server.database, server.clock)
        assert backend.header().member_id == shown
        assert {backend.node_of(one) for one in (shown, 2**63 + 1, 1)} == {1}


def test_the_cached_header_follows_the_form_of_member_ids():
    server = Server(store=as_left_by_earlier_release(Server().database.store.engines))
    backend = backend_of(server.database, server.clock)
    plain = backend.encoded_header(5)
    server.database.store.id_form.expect_rotation()
    fresh = backend_of(server.database, server.clock)
    assert backend.encoded_header(5) == fresh.encoded_header(5) != plain


@pytest.mark.parametrize("name", ["Snapshot", "Hash", "HashKV", "Defragment"])
def test_the_last_member_serves(name):
    member = with_keys(1)
    member.database.failure = NoLeader("the others are gone")
    made = call(member, name, {})
    assert made.sent and made.error is None


@pytest.mark.parametrize("store_format", [3, 4])
def test_what_is_applied_otherwise_once_all_members_know_it(store_format):
    member = with_keys(3000)
    member.database.store.format_version = store_format
    compare = {**ALL, "target": "VALUE", "value": b"v"}
    request = {"compare": [compare], "success": [{"request_put": {"key": b"k"}}]}
    held = [one.succeeded for one in call(member, "Txn", request).sent]
    member.database.write(SetAlarm(0, is_active=True))
    error = call(member, "LeaseGrant", {"TTL": 9}).error
    wanted = ([True], Code.RESOURCE_EXHAUSTED) if store_format == 4 else ([], None)
    assert (held, error and error.code) == wanted


def test_a_watch_from_a_negative_revision():
    create = {"create_request": {**ALL, "start_revision": -1}}
    [response] = call(Member(), "Watch", create).sent
    assert response.canceled and "compacted" in response.cancel_reason


@pytest.mark.parametrize(("start", "progress"), [(2, 2), (3, 0)])
def test_no_progress_before_a_watch_begins(start, progress):
    member = Member()
    member.database.watches.progress_seconds = 0.01
    create = {**ALL, "start_revision": start, "progress_notify": True}
    made = call(member, "Watch", {"create_request": create}, {"progress_request": {}})
    member.database.watches.ticked(True, 1)
    assert len(made.sent) == 1 + progress


def test_a_leader_keeps_its_lease_if_it_names_none():
    member = Member()
    member.database.write(GrantLease(7, 60))
    [won] = call(member, "Campaign", {"name": b"e", "lease": 7}).sent
    won.leader.lease = 0
    call(member, "Proclaim", {"leader": won.leader, "value": b"new"})
    record = member.database.store.get(won.leader.key)
    assert (record.value, record.lease) == (b"new", 7)


def test_a_token_as_metadata_of_json():
    member = Member()
    enable_accounts(member.database, {})
    request = "POST", "/v3/maintenance/hashkv", b"{}"
    assert member.server.ask(*request).status == 400
    reply = member.server.ask(*request, Grpc_Metadata_Token=member.token("root"))
    assert json.loads(reply.body)["hash_revision"] == "1"
