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
* a plan depends on the commands before it.  So a command is planned only if it is alone
  in its entry, or among the ends of other leases, which share no key.  Proposers give
  such an entry to each command that `may_be_long`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from kvdb.core.raft.messages import Entry
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.applying.pace import Pace, Work
from kvdb.core.store.codecs.command_codec import (
    Envelope,
    decode_command,
    decode_plain_put,
    split_commands,
    split_permit,
)
from kvdb.core.store.commands import (
    Add,
    Command,
    Delete,
    EndLease,
    Outcome,
    Put,
    may_be_long,
)
from kvdb.core.store.idempotency import IdempotencyTable
from kvdb.core.store.keyspace import Keyspace
from kvdb.core.store.layout import RECORD_PREFIX
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.core.store.transactor import (
    Plan,
    plan_end_of_lease,
    plan_transaction,
    prepare_deletions,
)

PlainPut: TypeAlias = tuple[int, int, int, bytes, bytes, int, int]
"""A put without a lease or an idempotency key, as `decode_plain_put` returns it."""

Decoded: TypeAlias = tuple[Permit | None, PlainPut | tuple[Envelope, Command]]
"""A command of an entry, after its permit."""

Prepared: TypeAlias = tuple[Sequence[Decoded], Iterator[Plan | Outcome]]
"""The commands of an entry, and in their order a plan or refusal for each of them.  The
iterator is empty if the entry was not planned."""

_NO_PLANS: Final[Iterator[Plan | Outcome]] = iter(())


def proposal_of(command: PlainPut | tuple[Envelope, Command]) -> tuple[int, int]:
    """Return the session and the sequence number of a decoded command."""
    if len(command) == 2:
        return command[0].session, command[0].sequence
    return command[:2]


def prepare(
    entry: Entry,
    keys: Keyspace,
    outcomes: IdempotencyTable,
    version: int,
    pace: Pace,
    honors: Callable[[Permit], bool],
) -> Prepared | Work[Prepared]:
    """
    Prepare the entry that is to be applied next.  For speed, the result for a short
    entry whose records are cached is returned at once; otherwise, the work
    that makes it.

    @param version: the protocol version that all members support.
    @param honors: tells whether a permit is valid.
    @raise UnknownCommand: a later release wrote the entry.
    """
    commands: list[Decoded] = [
        (None, put) if (put := decode_plain_put(data)) else _decode(data)
        for data in split_commands(entry.data)
    ]
    long: list[tuple[Envelope, Command]] = []
    if len(commands) == 1:
        permit, only = commands[0]
        if len(only) != 2:
            return commands, _NO_PLANS
        # A revoked user must not make every member plan a large deletion.
        if may_be_long(only[1]) and (permit is None or honors(permit)):
            long = [only]
    else:
        long = _ends_of_different_leases(commands)
    names = _records_to_fetch(commands, keys, outcomes)
    if not names and not long:
        return commands, _NO_PLANS
    return _prepare(commands, names, long, keys, version, pace)


def _ends_of_different_leases(
    commands: Sequence[Decoded],
) -> list[tuple[Envelope, Command]]:
    """Return all `commands` if each ends another lease, and otherwise none."""
    ends: dict[int, tuple[Envelope, Command]] = {}
    for permit, one in commands:
        if permit or len(one) != 2 or not isinstance(one[1], EndLease):
            return []
        ends[one[1].lease_id] = one
    return list(ends.values()) if len(ends) == len(commands) else []


def _decode(data: bytes) -> Decoded:
    permit, data = split_permit(data)
    return permit, (permit and decode_plain_put(data)) or decode_command(data)


def _prepare(
    commands: Sequence[Decoded],
    names: Sequence[bytes],
    long: Sequence[tuple[Envelope, Command]],
    keys: Keyspace,
    version: int,
    pace: Pace,
) -> Work[Prepared]:
    """Fetch the records `names`, and plan the commands `long`."""
    if names:
        keys.batch.ahead = yield from pace.read(keys.batch, names)
    plans: list[Plan | Outcome] = []
    for envelope, command in long:
        if plans and pace.is_over():
            yield
        if isinstance(command, EndLease):
            plan = yield from plan_end_of_lease(keys, command, version, pace)
        else:
            assert isinstance(command, Transaction), "no other command is long"
            plan = yield from plan_transaction(keys, command, version, pace)
        # Prepared deletions depend on the revision, which an earlier command may raise.
        if isinstance(plan, Plan) and len(long) == 1:
            yield from prepare_deletions(keys, plan, envelope.time_ms, pace)
        plans.append(plan)
    return commands, iter(plans)


def _records_to_fetch(
    commands: Sequence[Decoded], keys: Keyspace, outcomes: IdempotencyTable
) -> list[bytes]:
    """The engine keys of the uncached records that `commands` name."""
    named: dict[bytes, None] = {}
    tokens: list[bytes] = []
    for _, decoded in commands:
        match decoded:
            case (_, _, _, key, _, _, _):
                named[RECORD_PREFIX + key] = None
            case (_, Transaction() | Put() | Delete() | Add() as command):
                if isinstance(command, Transaction):
                    _add_names(command, named)
                else:
                    named[RECORD_PREFIX + command.key] = None
                if command.idempotency_key:
                    tokens.append(command.idempotency_key)
    names = keys.recent.missing(named)
    if tokens:
        names += outcomes.records_for(tokens)
    # A single read cannot be divided, and is faster when the command does it.
    return names if len(names) > 1 else []


def _add_names(transaction: Transaction, named: dict[bytes, None]) -> None:
    """
    Add the engine key of each key that `transaction` compares or changes.  A range
    counts as its first key, since fetching that costs less than telling them apart.
    """
    for compare in transaction.compares:
        named[RECORD_PREFIX + compare.keys.low] = None
    for step in (*transaction.success, *transaction.failure):
        if type(step) is PutKey:
            named[RECORD_PREFIX + step.key] = None
        elif type(step) is DeleteKeys:
            named[RECORD_PREFIX + step.keys.low] = None
        elif type(step) is Transaction:
            _add_names(step, named)
