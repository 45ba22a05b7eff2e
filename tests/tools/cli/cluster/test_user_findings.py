"""What `status --check` says of the machines' users."""

import asyncio
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from kvdb.client.errors import ClientError, Forbidden
from kvdb.tools.cli.cluster.user_findings import user_findings
from kvdb.tools.deploy.administrator import Administrator
from tests.support.kvdbctl import kvdbctl

pytestmark = pytest.mark.slow

RETIRED = "kvdb-machine-0123456789abcdef"


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    path = tmp_path_factory.mktemp("init")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(path)
        kvdbctl("init", "127.0.0.1", "127.0.0.2", "127.0.0.3")
    return Administrator(path / "kvdb-cluster/admin", datetime.now(UTC))


class Restored:
    """A cluster with the users from before its third machine was replaced."""

    def __init__(self, admin):
        machines = admin.record.machines
        self.path, self.error, self.is_enabled = admin.path, None, True
        self.urls = {n: one.peer_url for n, one in enumerate(machines, 1)}
        names = "root", "web", machines[0].user, machines[1].user, RETIRED
        self.users = {name: ["root"] for name in names}

    async def call_etcd(self, path, fields, effect):
        assert effect == "read"
        if self.error:
            raise self.error
        return {
            "auth/status": {"enabled": self.is_enabled},
            "auth/user/list": {"users": list(self.users)},
            "auth/user/get": {"roles": self.users.get(fields.get("name"))},
        }[path]

    def findings(self):
        members = [SimpleNamespace(id=n, url=url) for n, url in self.urls.items()]
        session = SimpleNamespace(client=self)
        return asyncio.run(user_findings(session, self.path, members))


def test_the_commands_are_named_until_the_users_are_right(admin):
    cluster, new = Restored(admin), admin.record.machines[2].user
    delete, add = cluster.findings()
    assert delete.endswith(f"admin user delete {RETIRED}")
    assert add.endswith(f"admin user add {new} --no-password --role root")
    del cluster.users[RETIRED]
    cluster.users[new] = []
    [grant] = cluster.findings()
    assert "127.0.0.3" in grant and grant.endswith(f"user grant-role {new} root")
    cluster.users[new] = ["root"]
    assert not cluster.findings()


@pytest.mark.parametrize(
    "change", ["added", "removed", "replaced", "replaced at the same URL"]
)
def test_an_outdated_record_gives_no_advice(admin, change):
    cluster = Restored(admin)
    old = None if change == "added" else cluster.urls.pop(3)
    if change != "removed":
        cluster.urls[4] = old if "same" in change else "https://127.0.0.4:12379"
    assert not cluster.findings()


def test_a_member_that_has_rejoined_hides_nothing(admin):
    cluster = Restored(admin)
    cluster.urls[4] = cluster.urls.pop(1)
    assert len(cluster.findings()) == 2


def test_users_do_not_matter_while_accounts_are_disabled(admin):
    cluster = Restored(admin)
    cluster.is_enabled = False
    assert not cluster.findings()


def test_a_failed_request_is_a_finding_unless_the_role_is_narrow(admin):
    cluster = Restored(admin)
    cluster.error = ClientError("no response")
    [line] = cluster.findings()
    assert "cannot be checked: no response" in line
    cluster.error = Forbidden("this requires a user with the role root")
    assert not cluster.findings()
