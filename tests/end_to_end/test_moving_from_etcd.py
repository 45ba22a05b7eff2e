"""The commands of "Moving from etcd" in docs/using/etcd-programs.md work as shown."""

from __future__ import annotations

import shutil

import pytest

from tests.etcd.real_etcd import etcd_member
from tests.support.console_docs import Shell, steps_of
from tests.support.processes import local_cluster


@pytest.mark.skipif(
    shutil.which("etcdctl") is None,
    reason="etcdctl is not installed (Debian: etcd-client)",
)
def test_moving_from_etcd_and_back(tmp_path):
    with etcd_member() as (etcd_url, _), local_cluster(tmp_path, 3) as cluster:
        addresses = {
            "http://127.0.0.1:2379": etcd_url,
            "http://127.0.0.1:12380": cluster.leader().url,
        }
        Shell(tmp_path, addresses).type(
            steps_of("docs/using/etcd-programs.md", "Moving from etcd")
        )
