"""Reading the accounts of a real member, and giving them to a restored one."""

import json

import pytest

from kvdb.core.store.access.accounts import AccountTable
from kvdb.tools.offline.accounts import read_accounts, replace_accounts
from kvdb.tools.offline.directory import real_disk
from kvdb.tools.offline.restore import NewCluster, restore
from tests.support.processes import local_cluster


def users_in(directory):
    table = AccountTable.of_records(read_accounts(str(directory)).items())
    assert not table.state.token_key
    return sorted(table.users)


@pytest.mark.slow
def test_accounts_are_read_while_the_member_runs_and_replace_a_backups(tmp_path):
    data, backup, new = tmp_path / "data/kvdb-1", tmp_path / "backup", tmp_path / "new"
    with local_cluster(tmp_path, 1) as cluster:
        node = cluster.leader()

        def change(call, name):
            fields = {"name": name}
            if call == "add":
                fields["options"] = {"no_password": True}
            body = json.dumps(fields).encode()
            assert node.ask("POST", f"/v3/auth/user/{call}", body).status == 200

        change("add", "ann")
        backup.write_bytes(node.ask("GET", "/_/snapshot").body)
        node.stop()  # which flushes the store, so the next changes are only in the log
        node.start()
        node.wait_ready()
        change("add", "bob")
        change("delete", "ann")
        assert users_in(data) == [b"bob"]
        node.kill()
        assert users_in(data) == [b"bob"]
    members = NewCluster(members={1: node.peer_url})
    restore(real_disk(), str(backup), str(new), 1, members, lambda _: None)
    assert users_in(new) == [b"ann"]
    replace_accounts(real_disk(), str(new), read_accounts(str(data)))
    assert read_accounts(str(new)) == read_accounts(str(data))
