"""The commands of the pages on accounts, certificates and the audit log work."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.end_to_end.guide_cluster import GuideCluster, guide_cluster, toml_blocks
from tests.support.processes import until

ACCOUNTS = "docs/guides/accounts.md"
AUDIT_LOG = "docs/guides/audit-log.md"
CERTIFICATES = "docs/guides/certificates.md"
REFERENCE = "docs/reference/security.md"


def keep_an_audit_log(cluster: GuideCluster) -> None:
    cluster.replaced["/var/log/kvdb/audit.log"] = "./audit.log"
    cluster.add_options(*toml_blocks(AUDIT_LOG))
    cluster.type(AUDIT_LOG, "Turn it on")
    logs = list(cluster.directory.rglob("audit.log"))
    until(lambda: any("colour" in one.read_text() for one in logs), "it is recorded")
    cluster.type(AUDIT_LOG, "Find who changed a key")


def manage_certificates(cluster: GuideCluster) -> None:
    cluster.type(
        CERTIFICATES,
        "Renew the members' certificates",
        "Issue a client's certificate",
        "Rotate the CA",
    )
    cluster.type(REFERENCE, "Rotate a CA without `apply`")
    read = "kvdbctl --profile kvdb-cluster/client-web get /app/greeting"
    assert "hello" in cluster.run(read)


@pytest.mark.timeout(600)  # it runs about fifty commands
def test_accounts_certificates_and_the_audit_log(tmp_path: Path) -> None:
    profile, roles, options = toml_blocks(ACCOUNTS)
    with guide_cluster(tmp_path) as cluster:
        (tmp_path / "ann.toml").write_text(cluster.shell.here(profile))
        (tmp_path / "access.toml").write_text(roles)
        keep_an_audit_log(cluster)
        cluster.type(ACCOUNTS, "Add a user", "Log in", "Change or remove a user")
        manage_certificates(cluster)

        cluster.type(ACCOUNTS, "The alternative: an access file")
        cluster.add_options(options.replace("/etc/kvdb", str(tmp_path)))
        cluster.run(
            "kvdbctl apply",
            "kvdbctl put /app/greeting hi",
            "kvdbctl --profile kvdb-cluster/kvdb-db1 snapshot save nightly.backup",
        )
