"""
Data moves from a real etcd to kvdb and back, and clients see no difference.

`MIGRATION_SEEDS` is the number of random histories.
"""

from __future__ import annotations

import base64
import os

import grpc
import pytest

from tests.support.offline_commands import run, status
from tests.support.processes import ask
from tests.tools.offline.etcd_servers import Etcd, restored_member, write_history

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("MIGRATION_SEEDS", "1")))


def verify(path):
    return run("snapshot", "verify", path)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_history(seed, tmp_path):
    etcd = Etcd(tmp_path / "etcd")
    with etcd.running() as api:
        compacted = write_history(api, seed)
        expected = api.view(compacted)
        snapshot = api.save(tmp_path / "snapshot.db")
        assert "in use by a running etcd" in verify(etcd.directory).stderr
    summary = verify(snapshot)
    assert status(summary) == 0, summary.stderr
    assert verify(etcd.directory).output == summary.output
    with restored_member(etcd.directory, tmp_path / "kvdb") as api:
        assert api.view(compacted) == expected
        compacted = write_history(api, seed + 1000, steps=60)
        expected = api.view(compacted)
        snapshot = api.save(tmp_path / "back.db")
    assert status(run("fsck", tmp_path / "kvdb/data")) == 0
    with Etcd(tmp_path / "back").restore(snapshot).running() as api:
        assert api.view(compacted) == expected


LONG_PASSWORD = "x" * 72


def add_accounts(api):
    api("RoleAdd", name="reader")
    for key, end, right in ((b"a", b"b", 0), (b"own", b"", 2), (b"x", b"\0", 1)):
        permission = {"key": key, "range_end": end, "permType": right}
        api("RoleGrantPermission", name="reader", perm=permission)
    api("UserAdd", name="root", password="secret")
    api("UserAdd", name="ann", password=LONG_PASSWORD)
    api("UserAdd", name="machine", options={"no_password": True})
    api("RoleAdd", name="root")
    for user, role in (("root", "root"), ("ann", "reader"), ("machine", "reader")):
        api("UserGrantRole", user=user, role=role)
    api("Put", key=b"a", value=b"1")
    api("Put", key=b"/a", value=b"for HTTP")
    api("AuthEnable")


def check_accounts(api):
    root = api.login("root", "secret")
    assert list(root("UserGet", name="machine").roles) == ["reader"]
    permissions = root("RoleGet", role="reader").perm
    assert [(one.key, one.range_end, one.permType) for one in permissions] == [
        (b"a", b"b", 0),
        (b"own", b"", 2),
        (b"x", b"\0", 1),
    ]
    # bcrypt ignores everything after 72 bytes.
    ann = api.login("ann", LONG_PASSWORD + "ignored")
    assert ann("Range", key=b"a").kvs[0].value == b"1"
    for refused in (
        lambda: ann("Put", key=b"a"),
        lambda: api("Range", key=b"a"),
        lambda: api.login("ann", LONG_PASSWORD[:-1]),
        lambda: api.login("machine", ""),
        lambda: api.login("nobody", "secret"),
    ):
        with pytest.raises(grpc.RpcError, match=r"etcdserver: |auth: "):
            refused()


def test_accounts(tmp_path):
    with Etcd(tmp_path / "etcd").running() as api:
        add_accounts(api)
        check_accounts(api)
    with restored_member(tmp_path / "etcd", tmp_path / "kvdb") as api:
        check_accounts(api)
        for password, expected in ((b"secret", 200), (b"wrong", 401)):
            basic = "Basic " + base64.b64encode(b"root:" + password).decode()
            answer = ask("GET", f"{api.url}/a", headers={"Authorization": basic})
            assert answer.status == expected
        root = api.login("root", "secret")
        root("UserAdd", name="new", password="scrypt")
        snapshot = root.save(tmp_path / "back.db")
    assert status(run("fsck", tmp_path / "kvdb/data")) == 0
    with Etcd(tmp_path / "back").restore(snapshot).running() as api:
        check_accounts(api)
        with pytest.raises(grpc.RpcError, match="authentication failed"):
            api.login("new", "scrypt")
        api.login("root", "secret")("UserChangePassword", name="new", password="again")
        assert api.login("new", "again").metadata


def test_a_database_that_lags_behind_its_log(tmp_path):
    etcd = Etcd(tmp_path / "etcd", "--backend-batch-interval=1h")
    with etcd.running(crashes=True) as api:
        api("Put", key=b"acknowledged")
    refusal = verify(etcd.directory)
    assert status(refusal) == 1
    assert "start etcd once and stop it cleanly" in refusal.stderr
    assert status(verify(etcd.directory / "member/snap/db")) == 1
    with etcd.running() as api:
        # etcd 3.4 records none of these in its database's index.
        absent = {"key": b"acknowledged", "target": "VERSION", "version": 0}
        api("Txn", compare=[absent], success=[{"request_put": {"key": b"other"}}])
        api("DeleteRange", key=b"missing")
        api("LeaseGrant", ID=1, TTL=1000)
        api("LeaseGrant", ID=2, TTL=1000)
        api("LeaseRevoke", ID=2)
        with pytest.raises(grpc.RpcError, match="lease not found"):
            api("Put", key=b"other", lease=2)
    assert "keys            1\nleases          1\n" in verify(etcd.directory).output
