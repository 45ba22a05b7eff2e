"""gRPC's own library requires ALPN, which depends on the release of Twisted."""

from pathlib import Path

import grpc
import pytest

from kvdb.api.etcd.messages import PutResponse
from tests.support.certificates import Authority
from tests.support.processes import PATIENCE, LocalCluster, until


@pytest.mark.slow
def test_a_put_over_tls(tmp_path):
    authority = Authority(tmp_path)
    pair = authority.issue("127.0.0.1")
    cluster = LocalCluster(tmp_path, ["--cert-file", pair.cert, "--key-file", pair.key])
    cluster.prepare(1)
    node = cluster.nodes[1]
    trust = grpc.ssl_channel_credentials(Path(authority.path).read_bytes())
    node.start()
    try:
        until(lambda: "serves clients" in node.log, "it listens")
        with grpc.secure_channel(f"127.0.0.1:{node.port}", trust) as channel:
            data = channel.unary_unary("/etcdserverpb.KV/Put")(b"\x0a\x01k", PATIENCE)
        assert PutResponse.FromString(data).header.revision == 2
    finally:
        cluster.end()
