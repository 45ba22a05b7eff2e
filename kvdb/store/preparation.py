"""
Prepares a log entry: does all of its work that may be slow, before anything changes.

::

    turn 1 .. n-1                              turn n
    decode, fetch the records that the   -->   execute the commands from memory,
    commands name, plan a long command         and write one batch

An entry that waits for the disk, or deletes very many keys, may thus take any number of
turns of the reactor.  Until the last one the store is as it was before the entry, so
reads, sweeps, snapshots and crashes need no rules for half an entry.

Rules:

* preparing changes nothing, and may be abandoned at any pause;
* an entry has the same effect whether or not it was prepared;
* only a command that is alone in its entry is planned, because a plan depends on the
  commands before it.  Proposers give an entry of its own to each command that
  `may_be_long`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from kvdb.raft.messages import Entry
from kvdb.store.codecs.command_codec import (
    Envelope,
    decode_command,
    decode_plain_put,
    split_commands,
)
from kvdb.store.commands import Command, Delete, EndLease, Outcome, Put
from kvdb.store.idempotency import IdempotencyTable
from kvdb.store.keyspace import Keyspace
from kvdb.store.pace import Pace, Work
from kvdb.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.store.transactor import (
    Plan,
    plan_end_of_lease,
    plan_transaction,
    prepare_deletions,
)

PlainPut: TypeAlias = tuple[int, int, int, bytes, bytes, int, int]
"""A put without a lease or an idempotency key, as `decode_plain_put` returns it."""

Decoded: TypeAlias = PlainPut | tuple[Envelope, Command]

Prepared: TypeAlias = tuple[Sequence[Decoded], Plan | Outcome | None]
"""The commands of an entry, and the plan or refusal of its only one if that is long."""


def prepare(
    entry: Entry, keys: Keyspace, outcomes: IdempotencyTable, version: int, pace: Pace
) -> Work[Prepared]:
    """
    Prepare the entry that is to be applied next.

    @param version: the protocol version that all members support.
    @raise UnknownCommand: a later release wrote the entry.
    """
    commands: list[Decoded] = []
    names: list[bytes] = []
    tokens: list[bytes] = []
    for data in split_commands(entry.data):
        if (put := decode_plain_put(data)) is not None:
            commands.append(put)
            names.append(b"k" + put[3])
            continue
        decoded = decode_command(data)
        commands.append(decoded)
        command = decoded[1]
        if isinstance(command, Transaction):
            _add_names(command, names)
        elif isinstance(command, Put | Delete):
            names.append(b"k" + command.key)
        else:
            continue
        if command.idempotency_key:
            tokens.append(command.idempotency_key)
    if len(names) > 1:
        names = keys.recent.missing(dict.fromkeys(names))
    if tokens:
        names += outcomes.records_for(tokens)
    # A single read cannot be divided, and is faster when the command does it.
    if len(names) > 1:
        keys.batch.ahead = yield from pace.read(keys.batch, names)
    if len(commands) != 1:
        return commands, None
    only = commands[0]
    if len(only) != 2:
        return commands, None
    envelope, command = only
    if isinstance(command, EndLease):
        plan = yield from plan_end_of_lease(keys, command, version, pace)
    elif isinstance(command, Transaction) and command.has_ranges:
        plan = yield from plan_transaction(keys, command, version, pace)
    else:
        return commands, None
    if isinstance(plan, Plan):
        yield from prepare_deletions(keys, plan, envelope.time_ms, pace)
    return commands, plan


def _add_names(transaction: Transaction, names: list[bytes]) -> None:
    """Add the engine key of each single key that `transaction` compares or changes."""
    compares = transaction.compares
    names += [b"k" + one.keys.low for one in compares if one.keys.is_one_key]
    for step in (*transaction.success, *transaction.failure):
        if isinstance(step, PutKey):
            names.append(b"k" + step.key)
        elif isinstance(step, Transaction):
            _add_names(step, names)
        elif isinstance(step, DeleteKeys) and step.keys.is_one_key:
            names.append(b"k" + step.keys.low)
