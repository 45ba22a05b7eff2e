"""What becomes of gRPC streams when a real member is stopped."""

import signal

import grpc
import pytest

from kvdb.api.etcd.messages import RangeRequest, SnapshotRequest, WatchRequest
from tests.support.grpc_methods import method
from tests.support.processes import PATIENCE, local_cluster

KEYS, VALUE = 40, bytes(50_000)
FINITE = {
    "etcdserverpb.KV/RangeStream": RangeRequest(key=b"/", range_end=b"0"),
    "etcdserverpb.Maintenance/Snapshot": SnapshotRequest(),
}


@pytest.fixture
def member(tmp_path):
    with local_cluster(tmp_path, 1) as cluster:
        [member] = cluster.nodes.values()
        for number in range(KEYS):
            assert member.put(str(number), VALUE).status == 204
        yield member


@pytest.fixture
def channel(member):
    # With a fixed window, the client cannot receive a whole stream without reading it.
    options = [("grpc.http2.bdp_probe", 0)]
    with grpc.insecure_channel(f"127.0.0.1:{member.port}", options) as channel:
        yield channel


@pytest.mark.parametrize("name", FINITE)
def test_a_finite_stream_outlasts_an_endless_one(member, channel, name):
    request = WatchRequest(create_request={"key": b"/0"})
    watch = method(channel, "etcdserverpb.Watch/Watch")(iter([request]), PATIENCE)
    assert next(watch).created
    stream = method(channel, name)(FINITE[name], PATIENCE)
    size = next(stream).ByteSize()
    member.signal(signal.SIGTERM)
    assert watch.code() is grpc.StatusCode.UNAVAILABLE
    size += sum(one.ByteSize() for one in stream)
    assert size > KEYS * len(VALUE)


@pytest.mark.parametrize("name", FINITE)
def test_a_stream_that_is_not_read_does_not_prevent_the_stop(member, channel, name):
    stream = method(channel, name)(FINITE[name], 10 * PATIENCE)
    next(stream)
    assert member.stop() == -signal.SIGTERM
    with pytest.raises(grpc.RpcError):
        list(stream)
    assert stream.code() is grpc.StatusCode.UNAVAILABLE
    assert "Traceback" not in member.log
