"""The values that `keys_only` omits do not count against the limits of a response."""

import pytest

from kvdb.api.etcd.messages import RangeRequest, RangeResponse, TxnRequest, TxnResponse
from kvdb.api.etcd.transactions import txn_response
from kvdb.api.queries import range_query
from tests.api.etcd.busy_member import QUEUE, Member


@pytest.fixture
def member():
    member = Member()
    member.fill(10, bytes(1000))
    return member


@pytest.mark.parametrize("target", ["KEY", "MOD", "CREATE", "VERSION"])
def test_a_sorted_range_keeps_no_values(member, monkeypatch, target):
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 3000)
    monkeypatch.setattr(range_query, "MAX_SORTED_BYTES", 5000)
    request = RangeRequest(
        **QUEUE, keys_only=True, sort_target=target, sort_order="DESCEND"
    )
    response = RangeResponse.FromString(member.call(member.kv.range, request))
    assert [one.value for one in response.kvs] == [b""] * 10


def test_values_that_were_only_sorted_by_are_no_part_of_a_response(member, monkeypatch):
    monkeypatch.setattr(txn_response, "MAX_RESPONSE_BYTES", 8000)
    read = {"request_range": dict(QUEUE, keys_only=True, sort_target="VALUE")}
    request = TxnRequest(success=[read, read])
    response = TxnResponse.FromString(member.call(member.txn, request))
    assert [len(one.response_range.kvs) for one in response.responses] == [10, 10]
