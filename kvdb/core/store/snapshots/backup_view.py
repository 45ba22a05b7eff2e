"""
Leaves out of a backup what no restore uses: the history, with its overwritten and
deleted values, and the key that signs the live cluster's tokens.

Rule: applying later log entries to what remains gives the same keys, leases, accounts
and outcomes as in the cluster.  So the compacted revision stays as it is, because it
decides whether a transaction that reads an earlier revision is refused.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import frozen

from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    encode_account_change,
)
from kvdb.core.store.codecs.command_codec import (
    CommandType,
    decode_command,
    encode_command,
    join_commands,
    split_commands,
)
from kvdb.core.store.engine.base import Pair, View
from kvdb.core.store.pair_kinds import ACCOUNTS, HISTORY_RANGES, pairs_taken_over

_NO_TOKEN_KEY: Final = ChangeAccounts(AccountChange.SET_TOKEN_KEY)

_SETS_TOKEN_KEY: Final = bytes(
    [CommandType.CHANGE_ACCOUNTS, *encode_account_change(_NO_TOKEN_KEY)[:5]]
)
"""Bytes that occur in each command that sets the key, and rarely elsewhere."""


@frozen(slots=True)
class BackupView:
    """A `View` of those records in another view that belong in a backup."""

    _view: View

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        # The history is skipped by seeking: reading past it would block the reactor.
        for start, end in (*HISTORY_RANGES, (high, high)):
            if low < (stop := min(start, high)):
                for pair in self._view.scan(low, stop):
                    if pair[0] == ACCOUNTS.prefix:
                        yield from pairs_taken_over([pair])  # without the key
                    else:
                        yield pair
            low = max(low, end)

    def close(self) -> None:
        self._view.close()


def without_token_key(entry: Entry) -> Entry:
    """Return a log entry as a backup stores it: without the key that signs tokens."""
    if entry.type is not EntryType.NORMAL or _SETS_TOKEN_KEY not in entry.data:
        return entry
    commands = map(_command_without_key, split_commands(entry.data))
    return Entry(entry.term, entry.index, entry.type, join_commands(commands))


def _command_without_key(data: bytes) -> bytes:
    envelope, command = decode_command(data)
    if not isinstance(command, ChangeAccounts) or command.kind != _NO_TOKEN_KEY.kind:
        return data
    return encode_command(
        envelope.session, envelope.sequence, envelope.time_ms, _NO_TOKEN_KEY
    )
