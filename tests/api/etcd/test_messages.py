from __future__ import annotations

from runpy import run_path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from kvdb.api.etcd.messages import METHODS, AlarmType, PutRequest, WatchResponse
from tests.support import ROOT


@pytest.mark.slow
def test_the_descriptors_are_those_of_the_proto_files() -> None:
    script = run_path(str(ROOT / "scripts/compile_protos.py"))
    made = script["compile_descriptors"]()
    shipped = FileDescriptorSet.FromString(script["DESCRIPTORS"].read_bytes())
    assert made == shipped, "run scripts/compile_protos.py"
    stub = script["STUB"].read_text()
    assert script["stub_of"](made) == stub, "run scripts/compile_protos.py"


def test_messages_are_those_on_the_wire() -> None:
    put = PutRequest(key=b"k", value=b"v", lease=3, prev_kv=True)
    assert put.SerializeToString() == b"\x0a\x01k\x12\x01v\x18\x03\x20\x01"
    assert WatchResponse(events=[{}]).SerializeToString() == b"\x5a\x00"  # type: ignore[list-item]
    assert int(AlarmType.NOSPACE) == 1


def test_the_table_of_methods() -> None:
    watch = METHODS["etcdserverpb.Watch/Watch"]
    assert watch.client_streaming and watch.server_streaming
    assert watch.response is WatchResponse
    assert not METHODS["etcdserverpb.KV/Put"].server_streaming
    assert METHODS["grpc.health.v1.Health/Watch"].server_streaming
    assert len(METHODS) == 51
