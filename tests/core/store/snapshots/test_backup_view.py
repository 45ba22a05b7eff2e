"""A backup lacks the history and the signing key, and can still be continued."""

from kvdb.core.backup.storage.destination import open_storage
from kvdb.core.raft.messages import Entry
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import Compact, Delete, Put
from kvdb.core.store.snapshots.backup_view import without_token_key
from tests.core.backup.shipped import Shipped, restored, state_of

SET_KEY = ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=b"signing key")


def test_a_backup_has_no_old_values_and_no_signing_key(tmp_path):
    cluster = Shipped(open_storage(str(tmp_path), {}))
    cluster.write(Put(b"/a", b"deleted value"), Put(b"/b", b"replaced value"), SET_KEY)
    cluster.write(Delete(b"/a"), Put(b"/b", b"current value"))
    backup = b"".join(cluster.pieces())
    snapshot = b"".join(cluster.store.open_snapshot().chunks())
    assert b"current value" in backup
    for secret in b"deleted value", b"replaced value", SET_KEY.secret:
        assert secret in snapshot
        assert secret not in backup

    cluster.segment()
    cluster.full()
    cluster.write(Compact(3), Put(b"/b", b"later value"))
    cluster.write(Delete(b"/b"), Put(b"/a", b"again"), Compact(7))
    cluster.segment()
    assert restored(cluster.storage) == state_of(cluster.store)


def test_an_entry_loses_only_the_signing_key():
    def entry(*commands):
        data = join_commands(encode_command(1, 2, 3, one) for one in commands)
        return Entry(4, 5, data=data)

    lookalike = Put(b"/a", entry(SET_KEY).data)
    empty = ChangeAccounts(AccountChange.SET_TOKEN_KEY)
    assert without_token_key(entry(lookalike, SET_KEY)) == entry(lookalike, empty)
