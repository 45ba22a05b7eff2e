"""The commands of the pages on users, certificates and the audit log work."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.end_to_end.guide_cluster import GuideCluster, guide_cluster, toml_blocks
from tests.support.processes import until

GUIDE = "docs/guides/access.md"
REFERENCE = "docs/reference/security.md"


def keep_an_audit_log(cluster: GuideCluster, options: str) -> None:
    cluster.replaced["/var/log/kvdb/audit.log"] = "./audit.log"
    cluster.add_options(options)
    cluster.type(GUIDE, "Keep an audit log")
    logs = list(cluster.directory.rglob("audit.log"))
    until(lambda: any("colour" in one.read_text() for one in logs), "it is recorded")
    cluster.type(GUIDE, "Find who changed a key")


def manage_certificates(cluster: GuideCluster) -> None:
    cluster.type(GUIDE, "Renew certificates", "Rotate the CA")
    cluster.type(REFERENCE, "Rotate a CA without `apply`")
    read = "kvdbctl --profile kvdb-cluster/client-web get /app/greeting"
    assert "hello" in cluster.run(read)


@pytest.mark.timeout(600)  # it runs about fifty commands
def test_accounts_certificates_and_the_audit_log(tmp_path: Path) -> None:
    profile, audit_options = toml_blocks(GUIDE)
    roles, options, _own_certificates = toml_blocks(REFERENCE)
    with guide_cluster(tmp_path) as cluster:
        (tmp_path / "ann.toml").write_text(cluster.shell.here(profile))
        (tmp_path / "access.toml").write_text(roles)
        keep_an_audit_log(cluster, audit_options)
        cluster.type(GUIDE, "Add a user", "Log in", "Log in with a certificate")
        cluster.type(GUIDE, "Change or remove a user")
        manage_certificates(cluster)

        cluster.type(REFERENCE, "The access file")
        cluster.add_options(options.replace("/etc/kvdb", str(tmp_path)))
        cluster.run(
            "kvdbctl apply",
            "kvdbctl put /app/greeting hi",
            "kvdbctl --profile kvdb-cluster/kvdb-db1 snapshot save nightly.backup",
        )
