"""Users and roles, in nested transactions and after snapshots and restarts."""

import pytest

from kvdb.common.key_range import one_key
from kvdb.core.store.access.account_change import KeyRight
from tests.support.accounts import account_changes
from tests.upstream.members import (
    after_power_loss,
    catch_up_by_snapshot,
    single,
    three,
)

DENIED = "permission denied"
GRANTS = {
    "writer": [(KeyRight.WRITE, one_key(b"a"))],
    "reader": [(KeyRight.READ, one_key(b"a"))],
}


def enable_accounts(client, user):
    for command in account_changes(GRANTS):
        client.cluster.result(client.node.write(command))
    client.log_in(user)


def check_enforced(client):
    assert client.call("Put", key=b"a") == "user name is empty"
    client.log_in("writer")
    assert client.put(b"a") > 1
    assert client.call("Put", key=b"b") == DENIED


def test_accounts_that_arrive_in_a_snapshot_are_enforced():
    """
    Fault in etcd (#14571, #14648, #13205): accounts that arrive in a snapshot do not
    take effect.
    """
    cluster, leader, follower = three()
    follower.put(b"a")
    cluster.isolate(follower.node.raft.node_id)
    enable_accounts(leader, "root")
    catch_up_by_snapshot(leader, follower)
    check_enforced(follower)


@pytest.mark.parametrize("flushed", [False, True])
def test_accounts_are_enforced_from_the_first_request_after_a_restart(flushed):
    """
    Fault in etcd (#14409, #13946): accounts are not loaded at a start, or crash it.
    """
    client = single()
    enable_accounts(client, "root")
    check_enforced(after_power_loss(client, flushed=flushed))


@pytest.mark.parametrize("depth", [0, 1, 2])
@pytest.mark.parametrize(
    "operation",
    [
        {"request_put": {"key": b"b"}},
        {"request_put": {"key": b"a", "prev_kv": True}},
        {"request_put": {"key": b"a", "lease": 5}},
        {"request_delete_range": {"key": b"a", "prev_kv": True}},
        {"request_range": {"key": b"a"}},
    ],
)
def test_operations_need_their_rights_at_any_depth(operation, depth):
    """
    Fault in etcd (CVE-2026-33343, #21682, #21687): nested operations, `prev_kv` and
    leases in transactions bypass permissions.
    """
    client = single()
    client.call("LeaseGrant", ID=5, TTL=60)
    client.put(b"b", lease=5)
    enable_accounts(client, "writer")
    for _ in range(depth):
        operation = {"request_txn": {"success": [operation]}}
    assert client.call("Txn", success=[operation]) == DENIED
    assert client.call("Txn", success=[{"request_put": {"key": b"a"}}]).succeeded


def test_the_keys_of_a_lease_are_listed_only_for_those_who_may_read_them():
    """
    Fault in etcd (#15815): `LeaseTimeToLive` lists keys that the user may not read.
    """
    client = single()
    client.call("LeaseGrant", ID=5, TTL=60)
    client.put(b"a", lease=5)
    enable_accounts(client, "writer")
    assert client.call("LeaseTimeToLive", ID=5, keys=True) == DENIED
    client.log_in("reader")
    assert client.call("LeaseTimeToLive", ID=5, keys=True).keys == [b"a"]
