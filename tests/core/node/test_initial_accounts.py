"""The leader creates the initial accounts once, whatever happens to it meanwhile."""

import pytest

from kvdb.core.access.initial import InitialUser
from kvdb.core.access.secrets import parse_hashed
from kvdb.core.node.initial_accounts import missing_changes
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.accounts import ROOT, AccountTable, UserRecord
from kvdb.core.store.access.first_enabling import RECORD_ENABLING, WAS_ENABLED
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.engine.memory import MemoryEngine
from tests.core.node.cluster import Cluster
from tests.support.access_files import cheap

SECRET = cheap(b"apple")
USERS = [InitialUser(name, parse_hashed(SECRET), True) for name in ("root", "ann")]
ADMIN = UserRecord(SECRET.encode(), (ROOT,))
STEPS = list(missing_changes(AccountTable(), USERS)).index(RECORD_ENABLING)
"""The number of commands until accounts are enabled."""


def leader_after(cluster, changes):
    """The leader, once it has made `changes` changes and proposed the next."""
    leader = cluster.leader()
    cluster.until(
        lambda: (
            leader.store.accounts.state.revision == 1 + changes
            and len(leader.pump.proposals)
            and not all(
                one.reencode is None for one in leader.pump.proposals._pending.values()
            )
        )
    )
    return leader


def successor(cluster, old):
    def found():
        return [n for n in cluster.nodes() if n is not old and n.raft.leading]

    cluster.until(lambda: any(n.store.accounts.state.is_enabled for n in found()))
    return found()[0]


@pytest.mark.parametrize("changes", range(STEPS))
def test_the_next_leader_continues(changes):
    cluster = Cluster(3, initial_users=USERS)
    old = leader_after(cluster, changes)
    cluster.machines[old.raft.node_id].crash()
    assert successor(cluster, old).store.accounts.users == {ROOT: ADMIN, b"ann": ADMIN}


@pytest.mark.parametrize("changes", range(STEPS))
def test_a_deposed_leader_does_not_undo_later_changes(changes):
    cluster = Cluster(3, initial_users=USERS, request_timeout=60.0)
    old = leader_after(cluster, changes)
    cluster.isolate(old.raft.node_id)
    new = successor(cluster, old)
    cluster.until(lambda: WAS_ENABLED in new.store.accounts.roles)
    for command in (
        ChangeAccounts(AccountChange.DISABLE),
        ChangeAccounts(AccountChange.DELETE_USER, ROOT),
        ChangeAccounts(AccountChange.DELETE_USER, b"ann"),
        ChangeAccounts(AccountChange.ADD_USER, b"ann"),
    ):
        cluster.result(new.write(command))
    cluster.cut.clear()
    cluster.settle()
    cluster.result(new.transfer_leadership(old.raft.node_id))
    cluster.run(1)
    for node in cluster.nodes():
        assert node.store.accounts.users == {b"ann": UserRecord(b"")}
        assert not node.store.accounts.state.is_enabled


@pytest.mark.parametrize("before", [b"", b"another hash"])
def test_restored_users_get_the_password_in_the_file(before):
    other = UserRecord(b"kept")
    accounts = AccountTable({b"ann": UserRecord(before), b"bob": other})
    batch = WriteBatch(MemoryEngine())
    for _ in range(STEPS + 2):
        if command := next(missing_changes(accounts, USERS[1:]), None):
            accounts.change(batch, command)
    root = UserRecord(b"", (ROOT,))
    assert accounts.users == {b"ann": ADMIN, b"bob": other, ROOT: root}
    assert accounts.state.is_enabled
    assert not list(missing_changes(accounts, USERS))
