from __future__ import annotations

import json
from typing import Any

import pytest
from google.protobuf import json_format
from hypothesis import given, settings
from hypothesis import strategies as st

from kvdb.api.etcd import messages
from kvdb.api.etcd.messages import METHODS, RangeRequest, TxnRequest
from kvdb.api.etcd.transports.json_codec import MAX_JSON_DEPTH, json_of, message_of

KINDS = sorted(
    {kind for one in METHODS.values() for kind in (one.request, one.response)},
    key=lambda kind: str(kind.DESCRIPTOR.full_name),
)


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(st.data())
def test_json_is_that_of_protobuf(data: Any) -> None:
    """Any message that the wire format can express."""
    kind = data.draw(st.sampled_from(KINDS))
    message = data.draw(messages_of(kind.DESCRIPTOR, 3))
    sent = json_of(message)
    assert sent == json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert message_of(kind, json.loads(json.dumps(sent))) == message
    assert message_of(kind, json_format.MessageToDict(message)) == message


def messages_of(descriptor: Any, depth: int) -> st.SearchStrategy[Any]:
    """Messages of a kind."""
    fields: dict[str, st.SearchStrategy[Any]] = {}
    groups = set()
    for field in descriptor.fields:
        if field.message_type is not None:
            if not depth:
                continue
            values = messages_of(field.message_type, depth - 1)
        elif field.enum_type is not None:
            values = st.sampled_from([value.number for value in field.enum_type.values])
        else:
            low, high = {
                field.CPPTYPE_INT64: (-(2**63), 2**63 - 1),
                field.CPPTYPE_UINT64: (0, 2**64 - 1),
                field.CPPTYPE_UINT32: (0, 2**32 - 1),
            }.get(field.cpp_type, (0, 0))
            values = (
                st.integers(low, high)
                if high
                else st.booleans()
                if field.cpp_type == field.CPPTYPE_BOOL
                else st.binary(max_size=9)
                if field.type == field.TYPE_BYTES
                else st.text(max_size=9)
            )
        if field.default_value == []:
            values = st.lists(values, max_size=2)
        group = field.containing_oneof
        if group is None:
            fields[field.name] = values
        elif group.name not in groups:
            groups.add(group.name)
            fields[field.name] = values
    kind = getattr(messages, descriptor.name)
    return st.fixed_dictionaries({}, optional=fields).map(lambda found: kind(**found))


def test_other_spellings() -> None:
    given = {"key": "Zm9v", "rangeEnd": "AA==", "limit": 5, "revision": "-6", "x": {}}
    given |= {"sort_order": 2, "sortTarget": "MOD", "serializable": None}
    assert message_of(RangeRequest, given) == RangeRequest(
        key=b"foo",
        range_end=b"\0",
        limit=5,
        revision=-6,
        sort_order=RangeRequest.DESCEND,
        sort_target=RangeRequest.MOD,
    )


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"key": "hello"}, "key: must be Base64"),
        ({"key": "/a b"}, "key: must be Base64"),
        ({"key": "YQ="}, "key: must be Base64"),
        ({"key": 5}, "key: must be Base64"),
        ({"limit": "x"}, "limit: must be an integer"),
        ({"limit": 5.5}, "limit: must be an integer"),
        ({"limit": True}, "limit: must be an integer"),
        ({"limit": 2**63}, "out of range"),
        ({"serializable": "true"}, "serializable: must be true or false"),
        ({"range_end": "", "rangeEnd": ""}, "contradicts"),
        ({"range_end": None, "rangeEnd": ""}, "they are the same field"),
        ({"sort_order": "descend"}, "sort_order: must be one of NONE, ASCEND, DESCEND"),
        ({"sort_target": "unknown"}, "sort_target: must be one of KEY"),
        ({"sort_target": "\ud800"}, "sort_target: must be one of KEY"),
        ([], "must be a JSON object"),
    ],
)
def test_invalid_values(value: object, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        message_of(RangeRequest, value)


def test_invalid_structures() -> None:
    both: Any = {"request_put": {}, "request_range": {}}
    with pytest.raises(ValueError, match="contradicts"):
        message_of(TxnRequest, {"success": [both]})
    with pytest.raises(ValueError, match="must be an array"):
        message_of(TxnRequest, {"success": {}})
    nested: dict[str, Any] = {}
    for _ in range(MAX_JSON_DEPTH):
        nested = {"success": [{"request_txn": nested}]}
    with pytest.raises(ValueError, match="too deeply"):
        message_of(TxnRequest, nested)


@pytest.mark.parametrize("text", ["/+8=", "/+8", "_-8=", "_-8", "/+\r\n8=\n"])
def test_what_etcd_takes_too(text):
    value = {"key": text, "limit": 1e2, "no_such_field": "x"}
    assert message_of(RangeRequest, value) == RangeRequest(key=b"\xff\xef", limit=100)


@pytest.mark.parametrize("compare", [{"result": "not_equal"}, {"target": "value"}])
def test_a_misspelled_compare_does_not_become_the_default_one(compare):
    with pytest.raises(ValueError, match="must be one of"):
        message_of(TxnRequest, {"compare": [compare]})
