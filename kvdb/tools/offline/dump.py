"""
Lists the contents of the data directory of a stopped member.

Rules: keys are omitted unless requested, so that a dump can be shared with people who
may not read the store.  Values are never shown.  Members, revision and keys include all
entries that the log knows to be committed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any, Final

from attrs import asdict

from kvdb.common.json_fields import text_field
from kvdb.common.key_range import KeyRange
from kvdb.core.raft.confchange import as_v2, decode_conf_change
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.access.account_change import ChangeAccounts
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.codecs.command_codec import (
    decode_command,
    decode_member_change,
    split_commands,
    split_permit,
)
from kvdb.core.store.commands import Add, Command, Delete, Put
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.pair_checks import Beside
from kvdb.core.store.pair_kinds import KINDS, RECORDS, Fields
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Transaction,
)
from kvdb.core.wal.instance import PartsDiffer
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.segment import CorruptLog
from kvdb.tools.offline.backups.archive import ContentDigest
from kvdb.tools.offline.committed import apply_until
from kvdb.tools.offline.directory import UnusableDirectory, locked, read_log
from kvdb.tools.offline.remains import read_remains

READ_BYTES: Final = 1 << 20
"""The bytes of log entries that the dump reads at a time."""

Line = dict[str, Any]
"""One item of a dump, as a JSON object.  Its field `what` names the kind of item."""


def dump(directory: str, *, show_keys: bool) -> Iterator[Line]:
    """
    Yield the contents of a stopped member's data directory: identity, hard state, log
    entries, the store's state, members, leases and keys.  A damaged directory is listed
    as far as it can be read, after items that describe the damage.

    @raise DirectoryInUse: a member uses the directory.
    @raise EngineError: the store cannot be read; or, after the last item, damage may
        have cost records of the store or entries that it has not applied.
    @raise PartsDiffer: the store belongs to another log.
    @raise UnusableDirectory: the path is not a data directory, or has no store.
    """
    with ExitStack() as stack:
        try:
            remains = stack.enter_context(read_remains(directory))
        except (EngineError, PartsDiffer, UnusableDirectory):
            # The log alone is still worth listing.
            with suppress(CorruptLog), locked(directory), read_log(directory) as log:
                yield from _log_lines(log, show_keys)
            raise
        for text in (*remains.damage, *remains.notes):
            yield {"what": "damage", "text": text}
        for keys in remains.lost_keys:
            yield {"what": "lost_keys", **range_fields(keys, show_keys)}
        yield from _log_lines(remains.log, show_keys)
        store, stored = remains.store, remains.store.applied_index
        apply_until(remains.log, store, remains.committed)
        yield from _store_lines(store, stored, show_keys)
        if remains.lost_kinds or remains.has_lost_entries:
            raise EngineError(
                f"{directory} is damaged, and the dump lacks the data that cannot be"
                " read: run kvdbctl fsck on it for the causes and remedies"
            )


def _log_lines(log: WriteAheadLog, show_keys: bool) -> Iterator[Line]:
    identity = log.identity
    if identity is not None:
        yield {
            "what": "identity",
            **asdict(identity),
            "cluster_id": f"{identity.cluster_id:016x}",
            "instance_id": f"{identity.instance_id:016x}",
            "starts": identity.starts.count,
        }
    state = log.hard_state
    yield {
        "what": "hard_state",
        "term": state.term,
        "vote": state.vote or None,
        "commit": state.commit,
    }
    first, last = log.first_index(), log.last_index()
    yield {
        "what": "log",
        "first_index": first,
        "last_index": last,
        "bytes": log.size_bytes,
        "torn_end": None if log.repaired is None else str(log.repaired),
    }
    while first <= last:
        entries = log.entries(first, last + 1, READ_BYTES)
        for entry in entries:
            yield _entry_line(entry, show_keys)
        first += len(entries)


def _entry_line(entry: Entry, show_keys: bool) -> Line:
    line: Line = {
        "what": "entry",
        "index": entry.index,
        "term": entry.term,
        "type": entry.type.name.lower(),
    }
    if entry.type is EntryType.NORMAL:
        line["commands"] = [
            _command_line(decode_command(data)[1], show_keys)
            | _permit_field(permit, show_keys)
            for permit, data in map(split_permit, split_commands(entry.data))
        ]
        return line
    change = as_v2(decode_conf_change(entry))
    record = decode_member_change(change.context)
    line["changes"] = [
        {"change": one.type.name.lower(), "id": one.node_id} for one in change.changes
    ]
    line["url"] = record.url or None
    if record.replica:
        line["replica"] = True
    return line


def _command_line(command: Command, show_keys: bool) -> Line:
    line: Line = {"command": type(command).__name__.lower()}
    if isinstance(command, Put | Delete):
        line |= _key_fields(command.key, show_keys)
        if isinstance(command, Put):
            line["value_bytes"] = len(command.value)
            line |= _lease_field(command.lease)
            if command.ttl:
                line["ttl"] = command.ttl
        if command.condition.kind:
            line["condition"] = command.condition.kind.name.lower()
        return line
    if isinstance(command, Add):
        # The amount is left out, like any value.
        line |= _key_fields(command.key, show_keys) | _lease_field(command.lease)
        return line | ({"ttl": command.ttl} if command.ttl else {})
    if isinstance(command, ChangeAccounts):
        return line | {"kind": command.kind.name.lower()}  # the rest may be secret
    if isinstance(command, Transaction):
        return line | _transaction_fields(command, show_keys)
    fields = asdict(command)
    if "lease_id" in fields:
        fields["lease_id"] = f"{fields['lease_id']:016x}"
    if "lease_ids" in fields:
        fields["lease_ids"] = [f"{one:016x}" for one in fields["lease_ids"]]
    return line | fields


def _permit_field(permit: Permit | None, show_keys: bool) -> Line:
    if permit is None:
        return {}
    fields: Line = {"accounts_revision": permit.revision} | _lease_field(permit.lease)
    if permit.lease:
        fields["writable"] = [range_fields(one, show_keys) for one in permit.writable]
    return {"permit": fields}


def _transaction_fields(transaction: Transaction, show_keys: bool) -> Line:
    leases: Line = {}
    if created := transaction.created_lease:
        leases |= {"created_lease": f"{created:016x}", "ttl": transaction.ttl}
    if ended := transaction.ended_lease:
        leases["ended_lease"] = f"{ended:016x}"
    return leases | {
        "compares": [
            {
                "target": compare.target.name.lower(),
                "relation": compare.relation.name.lower(),
                **range_fields(compare.keys, show_keys),
                **_operand_field(compare.operand),
            }
            for compare in transaction.compares
        ],
        "success": [_operation_line(one, show_keys) for one in transaction.success],
        "failure": [_operation_line(one, show_keys) for one in transaction.failure],
    }


def _operand_field(operand: int | bytes) -> Line:
    if isinstance(operand, bytes):
        return {"value_bytes": len(operand)}
    return {"number": operand}


def _operation_line(operation: Operation, show_keys: bool) -> Line:
    match operation:
        case PutKey(key, value, lease):
            size = None if value is None else len(value)
            line = {"operation": "put", **_key_fields(key, show_keys)}
            kept = {"lease": None} if lease is None else _lease_field(lease)
            return line | {"value_bytes": size} | kept
        case DeleteKeys(keys):
            return {"operation": "delete", **range_fields(keys, show_keys)}
        case ReadAt(revision):
            return {"operation": "read", "revision": revision}
    nested = _transaction_fields(operation, show_keys)
    return {"operation": "transaction", **nested}


def range_fields(keys: KeyRange, show_keys: bool) -> Line:
    """
    Return the dump's fields for a range: its only key, or its start and end.  Without
    `show_keys`, the fields have only the lengths of the keys.
    """
    if keys.is_one_key:
        return _key_fields(keys.low, show_keys)
    if not show_keys:
        end = None if keys.high is None else len(keys.high)
        return {"start_bytes": len(keys.low), "end_bytes": end}
    end_field = {"end": None} if keys.high is None else text_field("end", keys.high)
    return text_field("start", keys.low) | end_field


def _lease_field(lease: int) -> Line:
    return {"lease": f"{lease:016x}"} if lease else {}


def _key_fields(key: bytes, show_keys: bool) -> Line:
    return _name_fields("key", key, show_keys)


def _name_fields(name: str, value: bytes, show_keys: bool) -> Line:
    return text_field(name, value) if show_keys else {f"{name}_bytes": len(value)}


def _store_lines(store: Store, stored: int, show_keys: bool) -> Iterator[Line]:
    yield {
        "what": "store",
        "cluster_id": f"{store.cluster_id:016x}",
        "stored_index": stored,
        "applied_index": store.applied_index,
        "applied_term": store.applied_term,
        "revision": store.revision,
        "compacted_revision": store.compacted_revision,
        "bytes": store.size_bytes,
    }
    conf = store.conf_state
    yield {
        "what": "membership",
        "voters": list(conf.voters),
        "learners": list(conf.learners),
        "voters_outgoing": list(conf.voters_outgoing),
        "learners_next": list(conf.learners_next),
        "removed": sorted(store.removed),
    }
    beside = Beside(store.engine.get, store.revision)
    digest = ContentDigest()
    for kind in KINDS:
        count = size = 0
        for pair in kind.scan(store.engine):
            if kind is RECORDS:
                digest.add([pair])
            if kind.show is not None:
                found = kind.decode(pair[0][len(kind.prefix) :], pair[1])
                fields = kind.show(found, beside)
                yield {"what": kind.name, **_with_names(fields, show_keys)}
            count += 1
            size += len(pair[0]) + len(pair[1])
        if kind.show is None and count:
            yield {"what": "pairs", "kind": kind.name, "count": count, "bytes": size}
    yield {"what": "keys", "count": digest.keys, "digest": digest.text()}


def _with_names(fields: Fields, show_keys: bool) -> Line:
    """
    Convert `fields` for the dump.  Values of type bytes are names that clients chose,
    so without `show_keys` only their lengths are shown.
    """
    line: Line = {}
    for name, value in fields.items():
        is_name = isinstance(value, bytes)
        line |= _name_fields(name, value, show_keys) if is_name else {name: value}
    return line
