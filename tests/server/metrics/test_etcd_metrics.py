"""What etcd's alerts and dashboards ask of Prometheus has an answer."""

import json
import re
import shutil
import subprocess

import grpc
import pytest

from kvdb.server.metrics.etcd_metrics import ETCD_METRICS
from kvdb.server.metrics.table import COUNTER, METRICS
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
