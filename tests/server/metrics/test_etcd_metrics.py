"""What etcd's alerts and dashboards ask of Prometheus has an answer."""

import json
import re
import shutil
import subprocess
from base64 import b64encode
from types import SimpleNamespace

import grpc
import pytest

from kvdb.common.key_range import with_prefix
from kvdb.core.database import Selection
from kvdb.server.metrics.etcd_metrics import ETCD_METRICS
from kvdb.server.metrics.table import COUNTER, METRICS
from tests.server.metrics.scraping import samples
from tests.server.nodes import STEADY, Nodes, with_nodes
from tests.support import ROOT
from tests.support.processes import PATIENCE, ask, until

SIZE = "etcd_mvcc_db_total_size_in_bytes"
HOLDING = [
    "etcd_server_has_leader == 1",
    "increase(etcd_server_leader_changes_seen_total[15m:1m]) > 0",
    "rate(etcd_server_proposals_failed_total[15m]) == 0",
    'count without (To) (rate(etcd_network_peer_sent_failures_total{To!=""}[2m])) == 1',
    'sum(rate(grpc_server_handled_total{grpc_code="Internal"}[5m])) by (grpc_method)'
    " / sum(rate(grpc_server_handled_total[5m])) by (grpc_method) == 0.5",
    'sum(grpc_server_started_total{grpc_service="etcdserverpb.KV"})'
    ' == sum(grpc_server_handled_total{grpc_type="unary"})',
    f"0 < {SIZE} / etcd_server_quota_backend_bytes < 0.95",
    f"etcd_mvcc_db_total_size_in_use_in_bytes / {SIZE} == 1",
    *(
        f"histogram_quantile(0.99, rate({name}_seconds_bucket[5m])) > 0"
        for name in (
            "grpc_server_handling",
            "etcd_network_peer_round_trip_time",
            "etcd_disk_wal_fsync_duration",
            "etcd_disk_backend_commit_duration",
        )
    ),
    *(
        f"rate(etcd_network_{who}_{way}_bytes_total[5m]) > 0"
        for who in ("peer", "client_grpc")
        for way in ("sent", "received")
    ),
]


def test_the_metrics_that_the_pages_name_exist():
    pages = "guides/monitoring", "guides/troubleshooting", "reference/metrics"
    page = "".join((ROOT / f"docs/{name}.md").read_text() for name in pages)
    rows = METRICS + ETCD_METRICS
    names = {row.name + "_total" * (row.kind == COUNTER) for row in rows}
    assert names == set(re.findall(r"`((?:kvdb|etcd|grpc_server)_\w+)`", page))


@with_nodes(1, (*STEADY, "--etcd-metrics"))
async def test_the_values_of_the_names_that_dashboards_chart(nodes: Nodes) -> None:
    async def call(path, **fields):
        body = json.dumps(fields).encode()
        status, answer, _ = await nodes.ask("POST", 1, f"/v3/{path}", body)
        assert status == 200
        return json.loads(answer)

    node = nodes.running[1].node_service.node
    first = node.store.revision
    listener = SimpleNamespace(changed=lambda _: None, ended=lambda _: None)
    node.watches.watch(Selection(with_prefix(b"/"), False), None, listener)
    node.watches.watch(Selection(with_prefix(b"/"), False), None, listener).pause()
    a, b, c = (b64encode(key).decode() for key in (b"/a", b"/b", b"/c"))
    await call("kv/put", key=a)
    await call("kv/txn", success=[{"request_put": {"key": key}} for key in (b, c)])
    await nodes.ask("PUT", 1, "/d", b"v")
    await call("kv/deleterange", key=a, range_end=c)
    await call("kv/compaction", revision=first + 1)
    await nodes.ask("GET", 1, "/d")
    await nodes.ask("GET", 1, "/_/kv")
    member = int((await call("kv/range", key=c))["header"]["member_id"])
    expected = {
        f"etcd_server_id{{server_id={member:x}}}": 1,
        "etcd_server_is_learner{}": 0,
        "etcd_mvcc_put_total{}": 4,
        "etcd_mvcc_delete_total{}": 2,
        "etcd_mvcc_range_total{}": 3,
        "etcd_mvcc_txn_total{}": 1,
        "etcd_debugging_mvcc_current_revision{}": first + 4,
        "etcd_debugging_mvcc_compact_revision{}": first + 1,
        "etcd_debugging_mvcc_watcher_total{}": 2,
        "etcd_debugging_mvcc_slow_watcher_total{}": 1,
        "etcd_debugging_mvcc_events_total{}": 6,
    }
    found = samples((await nodes.ask("GET", 1, "/metrics"))[1])
    assert {name: found.get(name) for name in expected} == expected


@pytest.mark.slow
@pytest.mark.skipif(
    shutil.which("promtool") is None, reason="promtool is not installed"
)
@pytest.mark.kvdb(size=2, etcd_metrics=True)
def test_the_expressions_of_the_rules(kvdb_cluster, tmp_path):
    leader = kvdb_cluster.leader()
    with grpc.insecure_channel(leader.address) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        put(b"\x0a\x01k", PATIENCE)
        with pytest.raises(grpc.RpcError):
            put(b"\xff", PATIENCE)

    def scrape():
        return ask("GET", leader.url + "/metrics").body.decode()

    until(lambda: re.search(r"trip_time_seconds_count\S* [1-9]", scrape()), "a ping")
    samples = re.findall(r"^((?:etcd|grpc)_\S+) (\S+)$", scrape(), re.M)
    # Each minute, counters gain what they have now.
    series = [
        {"series": name, "values": f"{value}+{value if is_counter(name) else 0}x20"}
        for name, value in samples
    ]
    one = [{"labels": "{}", "value": 1}]
    asked = [
        {"expr": f"count({x})", "eval_time": "20m", "exp_samples": one} for x in HOLDING
    ]
    case = {"interval": "1m", "input_series": series, "promql_expr_test": asked}
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [case]}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], check=True)


def is_counter(series):
    return series.partition("{")[0].endswith(("_total", "_bucket"))
