"""Malformed requests that crashed etcd."""

from kvdb.etcd.messages import PutRequest
from tests.etcd.streams import TYPE, Call, MemoryStream
from tests.etcd.test_rpc import PUT, Server


def test_metadata_need_not_be_utf_8():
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
