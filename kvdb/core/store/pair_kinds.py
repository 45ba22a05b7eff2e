"""
The table of every kind of record in the engine.

Code that reads or copies a whole store uses this table, and has no list of its own::

    restore, recover --> pairs_taken_over --> the store of a new cluster
    fsck             --> decode, check    --> findings
    dump             --> decode, show     --> lines
    open, install    --> check_kinds      --> "start a later release"

A snapshot and the digest of a store include every kind, and a backup all but the
history (`kvdb.core.store.snapshots.backup_view`).

Rules:

* each record is of one kind: no prefix begins with another one, except that ``mih``
  begins with ``mi``, so that release 0.12.0 accepts it;
* a store with a record of an unknown kind comes from a later release, and is refused so
  that no copy silently drops the record;
* what a new cluster takes over is a function of the records alone, so all of its
  members begin alike.  It names no member, no index, no clock and no secret of the old
  cluster.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, Generic, TypeVar

from attrs import asdict, evolve, frozen

from kvdb.core.store import layout
from kvdb.core.store import pair_checks as checks
from kvdb.core.store.access.accounts import (
    decode_accounts,
    decode_role,
    decode_user,
    encode_accounts,
)
from kvdb.core.store.alarms import decode_alarms
from kvdb.core.store.codecs.record_codec import (
    RECORD,
    decode_conf_state,
    decode_events,
    decode_member,
    decode_outcome,
    decode_record,
)
from kvdb.core.store.commands import Member, Record
from kvdb.core.store.engine.base import Engine, Pair
from kvdb.core.store.history import decode_events_name, decode_history_key
from kvdb.core.store.leases import Lease, attachment, decode_lease, encode_lease
from kvdb.core.store.log_checksum import decode_checksum
from kvdb.core.store.membership.replacements import decode_replacement
from kvdb.core.store.pair_checks import Beside
from kvdb.core.store.store_state import BOOTSTRAP_INDEX, StoreFormatError, decode_state

_U64: Final = struct.Struct(">Q")

T = TypeVar("T")

Fields = dict[str, Any]
"""
The fields that `kvdbctl dump` shows for one engine record.  A value of type bytes is a
name that a client chose, such as a key.
"""


def _check_nothing(found: object, beside: Beside) -> None:
    """
    Accept any record.  This is the default consistency check of `kvdbctl fsck`, for
    kinds of records that only need to be decodable.
    """


@frozen(slots=True, eq=False)
class PairKind(Generic[T]):
    """
    One kind of engine record, and how to decode, restore, check and show it.

    @ivar prefix: the bytes with which the engine keys of this kind begin.
    @ivar name: what `kvdbctl fsck` and `kvdbctl dump` call a record of this kind.
    @ivar owner: the module that writes such records.
    @ivar decode: decodes an engine key without its prefix, and its value.  Raises
        ValueError or struct.error if the record is damaged.
    @ivar taken_over: returns the records that a restored cluster gets in place of one
        record; None if a restore drops this kind.
    @ivar check: compares a decoded record with other records, and raises ValueError if
        it contradicts them.
    @ivar show: returns the fields that a dump shows; None if a dump shows only the
        number and size of such records.
    """

    prefix: bytes
    name: str
    owner: str
    decode: Callable[[bytes, bytes], T]
    taken_over: Callable[[bytes, bytes], Iterable[Pair]] | None
    check: Callable[[T, Beside], None] = _check_nothing
    show: Callable[[T, Beside], Fields] | None = None

    def scan(self, engine: Engine) -> Iterator[Pair]:
        """Yield the key and value of every record of this kind in `engine`."""
        end = (
            layout.CHECKSUM_KEY
            if self.prefix == layout.ID_FORM_KEY
            else _prefix_end(self.prefix)
        )
        return engine.scan(self.prefix, end)


# What a new cluster takes over.


def _copy_unchanged(key: bytes, value: bytes) -> Iterable[Pair]:
    """Copy an engine record to the restored cluster unchanged."""
    return ((key, value),)


def _record_and_lease(key: bytes, value: bytes) -> Iterable[Pair]:
    """
    Copy a key's record to a restored cluster and, if the key has a lease, create the
    record that attaches the key to that lease.  Those records are recreated instead of
    copied, because stores that an earlier release restored lack them.
    """
    lease = RECORD.unpack_from(value)[3]
    if not lease:
        return ((key, value),)
    return (key, value), (attachment(lease, key[1:]), b"")


def _renewed_lease(key: bytes, value: bytes) -> Iterable[Pair]:
    """
    Copy a lease to a restored cluster as if that cluster's first log entry had renewed
    it, so that the lease gets its full time to live.  A renewal also claims the lease,
    which keeps its record within the format in which a new cluster starts.
    """
    lease = decode_lease(0, value).claimed()
    renewed = evolve(lease, renewed_ms=0, renewed_index=BOOTSTRAP_INDEX)
    return ((key, encode_lease(renewed)),)


def _without_token_key(key: bytes, value: bytes) -> Iterable[Pair]:
    """
    Copy the global state of access control to a restored cluster without the key that
    signs authentication tokens, so that the old cluster's tokens are not valid there.
    """
    state = decode_accounts(value)
    return ((key, encode_accounts(evolve(state, token_key=b""))),)


# Dumps.


def _show_member(found: tuple[int, Member], beside: Beside) -> Fields:
    member = found[1]
    conf = beside.get(layout.MEMBERSHIP_KEY)
    is_learner = conf is not None and member.id in decode_conf_state(conf).learners
    fields = asdict(evolve(member, learner=is_learner))
    return fields | {"instance_id": f"{member.instance_id:016x}"}


def _show_lease(lease: Lease, beside: Beside) -> Fields:
    shown = asdict(lease) | {"id": f"{lease.id:016x}"}
    if not lease.is_unclaimed:
        del shown["is_unclaimed"], shown["abandoned_at"]
    if not lease.has_expired:
        del shown["has_expired"]
    return shown


def _show_record(found: tuple[bytes, Record], beside: Beside) -> Fields:
    key, record = found
    return {
        "key": key,
        "value_bytes": len(record.value),
        "create_revision": record.create_revision,
        "mod_revision": record.mod_revision,
        "version": record.version,
        **({"lease": f"{record.lease:016x}"} if record.lease else {}),
    }


# Keys of the engine.


def _number(name: bytes) -> int:
    return int(_U64.unpack(name)[0])


def _numbered_key(name: bytes, value: bytes) -> tuple[int, bytes]:
    if value:
        raise ValueError("a value that should be empty")
    return _number(name[:8]), name[8:]


def _decode_replaced(name: bytes, value: bytes) -> tuple[int, Record | None]:
    return decode_history_key(name)[1], decode_record(value) if value else None


RECORDS: Final = PairKind(
    layout.RECORD_PREFIX,
    "key",
    "kvdb.core.store.keyspace",
    lambda name, value: (name, decode_record(value)),
    _record_and_lease,
    checks.check_record,
    _show_record,
)
MEMBERS: Final = PairKind(
    layout.MEMBER_PREFIX,
    "member",
    "kvdb.core.store.membership.members",
    lambda name, value: (_number(name), decode_member(value)),
    None,
    checks.check_member,
    _show_member,
)
MEMBERSHIP: Final = PairKind(
    layout.MEMBERSHIP_KEY,
    "membership",
    "kvdb.core.store.membership.members",
    lambda _, value: decode_conf_state(value),
    None,
)
OUTCOMES: Final = PairKind(
    layout.OUTCOME_PREFIX,
    "outcome",
    "kvdb.core.store.idempotency",
    lambda _, value: decode_outcome(value),
    _copy_unchanged,
)
TOKENS: Final = PairKind(
    layout.TOKEN_PREFIX,
    "idempotency key",
    "kvdb.core.store.idempotency",
    lambda name, value: (_number(name), value),
    _copy_unchanged,
    checks.check_token,
)
ACCOUNTS: Final = PairKind(
    layout.ACCOUNTS_KEY,
    "accounts",
    "kvdb.core.store.access.accounts",
    lambda _, value: decode_accounts(value),
    _without_token_key,
    checks.check_accounts,
    lambda state, _: {"enabled": state.is_enabled, "revision": state.revision},
)

KINDS: Final[tuple[PairKind[Any], ...]] = (
    MEMBERS,
    MEMBERSHIP,
    PairKind(
        layout.FORMER_MEMBER_PREFIX,
        "former member",
        "kvdb.core.store.membership.members",
        lambda name, value: (_number(name), value and decode_replacement(value)),
        None,
    ),
    PairKind(
        layout.ID_FORM_KEY,
        "form of member ids",
        "kvdb.core.store.membership.member_ids",
        lambda _, value: _number(value),
        None,
    ),
    PairKind(
        layout.CHECKSUM_KEY,
        "checksum of entries",
        "kvdb.core.store.log_checksum",
        lambda _, value: decode_checksum(value),
        None,
    ),
    PairKind(
        layout.STATE_KEY,
        "state",
        "kvdb.core.store.store_state",
        lambda _, value: decode_state(value),
        _copy_unchanged,  # `Store.begin_anew` goes on from it
    ),
    ACCOUNTS,
    PairKind(
        layout.USER_PREFIX,
        "user",
        "kvdb.core.store.access.accounts",
        lambda name, value: (name.decode(), decode_user(value)),
        _copy_unchanged,
        checks.check_user,
    ),
    PairKind(
        layout.ROLE_PREFIX,
        "role",
        "kvdb.core.store.access.accounts",
        lambda name, value: (name.decode(), decode_role(value)),
        _copy_unchanged,
    ),
    PairKind(
        layout.ALARMS_KEY,
        "alarms",
        "kvdb.core.store.alarms",
        lambda _, value: decode_alarms(value),
        _copy_unchanged,
        show=lambda active, _: {"members": list(active)},
    ),
    PairKind(
        layout.CLOCK_KEY,
        "lease clock",
        "kvdb.core.store.leases",
        lambda _, value: _number(value),
        None,
        show=lambda clock_ms, _: {"milliseconds": clock_ms},
    ),
    PairKind(
        layout.LEASE_PREFIX,
        "lease",
        "kvdb.core.store.leases",
        lambda name, value: decode_lease(_number(name), value),
        _renewed_lease,
        checks.check_lease,
        _show_lease,
    ),
    PairKind(
        layout.ATTACHED_PREFIX,
        "attached key",
        "kvdb.core.store.leases",
        _numbered_key,
        None,  # made from the records
        checks.check_attached,
    ),
    OUTCOMES,
    TOKENS,
    PairKind(
        layout.REPLACED_PREFIX,
        "replaced record",
        "kvdb.core.store.history",
        _decode_replaced,
        None,
        checks.check_replaced,
    ),
    PairKind(
        layout.EVENTS_PREFIX,
        "events",
        "kvdb.core.store.history",
        lambda name, value: (*decode_events_name(name), decode_events(value)),
        None,
        checks.check_events,
    ),
    PairKind(
        layout.MARK_PREFIX,
        "size of the history",
        "kvdb.core.store.history",
        lambda name, value: (_number(name), _number(value)),
        None,
        checks.check_mark,
    ),
    RECORDS,
)
"""Every kind of engine record, in the order in which `kvdbctl dump` shows them."""

_BY_PREFIX: Final[Mapping[bytes, PairKind[Any]]] = {one.prefix: one for one in KINDS}


def kind_of(key: bytes) -> PairKind[Any]:
    """
    The kind of the record that has the engine key `key`.

    @raise StoreFormatError: the kind is unknown, so a later release wrote the record.
    """
    kind = _BY_PREFIX.get(key[:1]) or _BY_PREFIX.get(key[:3]) or _BY_PREFIX.get(key[:2])
    if kind is None:
        raise StoreFormatError(
            f"the store has data of kind 0x{key[:2].hex()}, which this release of kvdb"
            " does not know: start a later release"
        )
    return kind


def _prefix_end(prefix: bytes) -> bytes:
    """The first key after all that begin with `prefix`."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


HISTORY_RANGES: Final = sorted(
    (one.prefix, _prefix_end(one.prefix))
    for one in KINDS
    if one.owner == "kvdb.core.store.history"
)
"""The ranges of engine keys that hold the history, in order."""


def _gaps() -> Iterator[tuple[bytes, bytes]]:
    low = b""
    for prefix in sorted(_BY_PREFIX):
        if low < prefix:
            yield low, prefix
        low = _prefix_end(prefix)
    yield low, b"\xff"


_GAPS: Final = tuple(_gaps())


def check_kinds(engine: Engine) -> None:
    """
    Check that this release knows the kind of every record in `engine`.

    @raise StoreFormatError: a later release wrote a record of an unknown kind.
    """
    for low, high in _GAPS:
        for key, _ in engine.scan(low, high):
            kind_of(key)


def pairs_taken_over(pairs: Iterable[Pair]) -> Iterator[Pair]:
    """
    Yield the engine records with which a restored cluster starts, given the old
    cluster's records.

    @raise StoreFormatError: a later release wrote one of the records.
    @raise ValueError, struct.error: one of the records is damaged.
    """
    for key, value in pairs:
        taken_over = kind_of(key).taken_over
        if taken_over is not None:
            yield from taken_over(key, value)


def is_of_accounts(key: bytes) -> bool:
    """
    Whether a key of the storage engine belongs to access control: to a user, a role, or
    the global state, such as whether access control is enabled.
    """
    return kind_of(key).owner == "kvdb.core.store.access.accounts"


def all_taken_over(engine: Engine) -> Iterator[Pair]:
    """
    Yield the records of `engine` that a restore or recovery uses for the new cluster,
    in order of keys.
    """
    for kind in sorted(KINDS, key=lambda one: one.prefix):
        if kind.taken_over is not None:
            yield from kind.scan(engine)
