"""Malformed requests that crashed etcd."""

import pytest

from kvdb.api.etcd.messages import PutRequest
from tests.api.etcd.streams import TYPE, Call, MemoryStream
from tests.api.etcd.transports.rpc_server import PUT, Server
from tests.upstream.members import single


def test_metadata_need_not_be_utf_8():
    """Fault in etcd (#13560): metadata that is not UTF-8 crashes the server."""
    stream = MemoryStream(
        [
            (b":method", b"POST"),
            (b":path", b"/" + PUT.encode()),
            TYPE,
            (b"client-api-version", b"\xff\xfe"),
        ]
    )
    Call(stream, Server().grpc.begin(stream)).say(PutRequest(key=b"k"))
    assert stream.status == 0


@pytest.mark.parametrize("field", ["sort_target", "sort_order"])
def test_an_unknown_sort_option_is_refused(field):
    """
    Fault in etcd (#13555): a range with an unknown sort target crashes the server.
    """
    client = single()
    request = {"key": b"a", "range_end": b"z", field: 99}
    assert client.call("Range", **request) == "invalid sort option"
    nested = [{"request_range": request}]
    assert client.call("Txn", success=nested) == "invalid sort option"
