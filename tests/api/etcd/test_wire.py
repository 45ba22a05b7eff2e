"""The fast paths of etcd's API respond exactly as the plain ones."""

from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvdb.api.etcd.messages import (
    Event,
    RangeResponse,
    TxnRequest,
    TxnResponse,
    WatchResponse,
)
from kvdb.api.etcd.services.kv import key_value
from kvdb.api.etcd.transactions.update import update_of
from kvdb.api.etcd.wire import encode_change, encode_counts, encode_kvs, encode_revision
from kvdb.core.database import Change, NoLeader
from kvdb.core.store.codecs.record_codec import RECORD, decode_record
from kvdb.core.store.commands import Delete, GrantLease, Put, SetAlarm
from tests.api.etcd.guarded_member import Member
from tests.api.etcd.named_calls import ALL, call

EDGES = st.sampled_from([(1 << bits) - less for bits in (7, 14, 21) for less in (0, 1)])
NUMBERS = EDGES | st.integers(1, 2**63 - 1)
TEXTS = st.binary(min_size=1) | st.sampled_from([127, 128, 1 << 14]).map(bytes)
HEADS = st.builds(RECORD.pack, NUMBERS, NUMBERS, NUMBERS, st.integers(0, 2**64 - 1))
RECORDS = HEADS | st.builds(bytes.__add__, HEADS, TEXTS)


@given(st.lists(st.tuples(TEXTS, RECORDS), max_size=3), st.booleans(), st.booleans())
def test_the_bytes_of_a_range(found, keys_only, more):
    kvs = [key_value(one, keys_only) for one in found]
    plain = RangeResponse(kvs=kvs, count=len(found), more=more).SerializeToString()
    assert encode_kvs(found, keys_only) + encode_counts(len(found), more) == plain


@given(TEXTS, NUMBERS, st.none() | RECORDS, st.none() | RECORDS, st.booleans())
def test_the_bytes_of_an_event(key, revision, new, old, with_previous):
    if new is None:
        event = Event(type=Event.DELETE, kv={"key": key, "mod_revision": revision})
    else:
        event = Event(kv=key_value((key, new)))
    if with_previous and old is not None:
        event.prev_kv.CopyFrom(key_value((key, old)))
    record, replaced = (one and decode_record(one) for one in (new, old))
    encoded = encode_change(
        Change(revision, key, record, 0, 0, replaced), with_previous
    )
    assert encoded == WatchResponse(events=[event]).SerializeToString()


@given(NUMBERS | st.just(0))
def test_the_bytes_of_a_header_with_only_a_revision(revision):
    plain = RangeResponse(header={"revision": revision}).SerializeToString()
    assert encode_revision(revision) == plain


def test_a_range_is_shared_only_while_it_is_the_same():
    member = Member()
    for value in (b"1", b"2"):
        member.database.write(Put(b"k", value))
        for keys_only in (False, False, True, False):
            [made] = call(member, "Range", {**ALL, "keys_only": keys_only}).sent
            assert made.kvs[0].value == (b"" if keys_only else value)


def update(lease=0, failure=({"request_range": {"key": b"k"}},), **compare):
    put = {"request_put": {"key": b"k", "value": b"new", "lease": lease}}
    return {"compare": [{"key": b"k", **compare}], "success": [put], "failure": failure}


UPDATES = st.builds(
    lambda operand, **more: update(**operand, **more),
    st.dictionaries(
        st.sampled_from(["version", "mod_revision"]), st.integers(-1, 3), max_size=1
    ),
    target=st.sampled_from([2, 2, 0, 1, 3]),
    result=st.sampled_from([0, 0, 1, 2, 3]),
    lease=st.sampled_from([0, 0, 7, -7]),
    failure=st.sampled_from(
        [
            [],
            [{"request_range": ALL}],
            [{"request_range": {"key": b"k"}}],
            [{"request_range": {**ALL, "revision": 9}}],
            [{"request_put": {"key": b"o"}}],
        ]
    ),
)
COMMANDS = [
    Put(b"k", b"v"),
    Put(b"o", b""),
    Delete(b"k"),
    GrantLease(7, 9),
    SetAlarm(0, True),
]


@pytest.mark.slow
@settings(deadline=None, max_examples=150)
@given(st.lists(st.sampled_from(COMMANDS), max_size=3), st.lists(UPDATES, max_size=4))
def test_an_update_is_a_transaction(commands, requests):
    def run():
        member = Member()
        for command in commands:
            member.database.write(command)
        made = [call(member, "Txn", request) for request in requests]
        return [(x.sent, str(x.error)) for x in made], member.database.store.digest()

    with patch("kvdb.api.etcd.transactions.txn.update_of", return_value=None):
        plain = run()
    assert run() == plain


def test_an_update_whose_compare_holds_again_by_its_response():
    member, request = Member(), update(target="MOD", mod_revision=0)
    assert update_of(TxnRequest(**request))
    database = member.database
    call(member, "Put", {"key": b"k"})  # the first call also waits for a barrier
    database.hold = True
    made = call(member, "Txn", request)
    failed, database.hold = database.outcomes[-1], False
    assert failed.status.name == "CONDITION_FAILED"
    database.write(Delete(b"k"))
    database.held[0].callback(failed)
    assert TxnResponse.FromString(made.sent[0]).succeeded
    assert database.store.get(b"k").value == b"new"


def test_renewals_share_commands():
    member = Member()
    member.database.write(GrantLease(2**64 - 7, 9))
    made = call(member, "LeaseKeepAlive", *[{"ID": -7}, {"ID": 8}] * 150)
    assert [(one.ID, one.TTL) for one in made.sent] == [(-7, 9), (8, 0)] * 150
    assert len(member.database.outcomes) == 3
    member.database.failure = NoLeader("none")
    assert "no leader" in call(member, "LeaseKeepAlive", {"ID": -7}).error.text
