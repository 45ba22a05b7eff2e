"""What `status --check` says of the clients' certificates."""

import shutil
from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve

from kvdb.tools.cli.cluster.client_certificates import certificate_findings
from kvdb.tools.deploy.administrator import open_administrator
from tests.support.kvdbctl import kvdbctl

pytestmark = pytest.mark.usefixtures("cheap_secrets")


@pytest.fixture
def admin(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    kvdbctl("init", "127.0.0.1")
    with open_administrator(
        tmp_path / "kvdb-cluster/admin", datetime.now(UTC)
    ) as found:
        yield found


def findings(profile, days):
    then = datetime.now(UTC) + timedelta(days=days)
    return list(certificate_findings({"profile": str(profile)}, then))


@pytest.mark.parametrize(("life", "notice"), [(365, 60), (31, 8)])
def test_an_expiry_is_reported_until_the_client_is_retired(admin, life, notice):
    client = admin.issue("billing", life, renew=False)
    for profile in (admin.path, client):
        assert not findings(profile, life - notice - 1)
        [line] = findings(profile, life - notice + 1)
        assert "billing" in line and "expires on" in line and "--renew" in line
    [line] = findings(admin.path, life + 1)
    assert "expired on" in line and line.endswith(f"rm -r {client}")
    shutil.rmtree(client)
    assert not findings(admin.path, life + 1)
    admin.change(evolve(admin.record, clients=[]))
    admin.refresh()
    assert not client.exists()


def test_a_listed_client_gets_its_directory_again(admin):
    client = admin.issue("billing", 365, renew=False)
    shutil.rmtree(client)
    admin.refresh()
    assert (client / "client.crt").exists()


def test_clients_that_end_with_their_ca_share_a_line(admin):
    for name in "abc":
        client = admin.issue(name, 36500, renew=False)
    (client / "client.crt").write_text("damaged")
    damaged, ending = findings(admin.path, 3640)
    assert "client c cannot be read" in damaged
    assert "a, b" in ending and "rotate-ca" in ending
