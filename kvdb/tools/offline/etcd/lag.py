"""
Decides whether etcd's database lacks changes that are in its log.

The database records the index of the last entry that it includes.  After a crash, the
log has later entries.  But so has the log of an etcd 3.4 that was stopped cleanly,
because that release advances the index only when keys or accounts change: not for a
transaction whose comparison fails, a refused write, or a new lease.  So each later
entry is evaluated against the restored data.

Rule: a request counts as a change unless it is certain to change nothing.

The numbers of the fields are those of `InternalRaftRequest` in
https://github.com/etcd-io/etcd (api/etcdserverpb/raft_internal.proto).
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator
from typing import Final

from attrs import define, field
from google.protobuf.message import DecodeError

from kvdb.api.etcd.backend import range_of, signed, unsigned
from kvdb.api.etcd.messages import Compare, DeleteRangeRequest, PutRequest, TxnRequest
from kvdb.common.key_range import KeyRange, covers, merged, one_key
from kvdb.core.bolt.records import Message
from kvdb.core.store.access.account_change import KeyRight
from kvdb.core.store.access.accounts import ROOT, AccountTable
from kvdb.core.store.commands import Record
from kvdb.core.store.store import Store

_V2, _PUT, _DELETE, _TXN, _GRANT, _REVOKE, _ALARM, _HEADER = 2, 4, 5, 6, 8, 9, 10, 100
_ENABLE, _DISABLE = 1000, 1011
_ADD_USER, _DELETE_USER, _SET_PASSWORD = 1100, 1101, 1103
_GRANT_ROLE, _REVOKE_ROLE = 1104, 1105
_ADD_ROLE, _DELETE_ROLE, _GRANT_KEYS, _REVOKE_KEYS = 1200, 1201, 1203, 1204

_HARMLESS: Final = frozenset(
    {3, 7, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900}
)
"""
The requests whose loss costs no data: reads, logins, compactions, checkpoints of
leases, and changes of etcd's own members and version.
"""

_RELATIONS: Final = (operator.eq, operator.gt, operator.lt, operator.ne)
_MISSING: Final = Record(b"", 0, 0, 0, 0)

_Write = PutRequest | DeleteRangeRequest


@define(slots=True, eq=False)
class LagCheck:
    """
    Evaluates requests from etcd's log against the data that its database had.

    @ivar is_full: whether etcd refuses new data because of its alarm `NOSPACE`.
    """

    _store: Store
    _accounts: AccountTable
    is_full: bool
    _leases: dict[int, bool] = field(factory=dict)  # whether each exists by now

    def finds_change(self, requests: Iterable[bytes]) -> bool:
        """Whether applying `requests` in order might change the data."""
        try:
            if any(map(self._changes, requests)):
                return True
        except (DecodeError, ValueError, IndexError):
            return True  # a request of an unknown form
        stored = self._store.leases.by_id
        return any(exists != (one in stored) for one, exists in self._leases.items())

    def _changes(self, data: bytes) -> bool:
        request = Message.decode(data)
        if not data or _V2 in request.texts:
            return False
        [kind] = request.texts.keys() - {_HEADER}
        body = request.text(kind)
        user = Message.decode(request.text(_HEADER)).text(2)
        if kind == _PUT:
            return self._writes([PutRequest.FromString(body)], user)
        if kind == _DELETE:
            return self._writes([DeleteRangeRequest.FromString(body)], user)
        if kind == _TXN:
            return self._writes(list(self._chosen(TxnRequest.FromString(body))), user)
        if kind in _HARMLESS:
            return False
        fields = Message.decode(body)
        if kind == _GRANT:
            if not self.is_full:
                self._leases[fields.number(2)] = True
            return False
        if kind == _REVOKE:
            self._leases[fields.number(1)] = False
            return bool(self._store.keys_of_lease(fields.number(1), b"", 1))
        if kind == _ALARM:
            if fields.number(1) == 2:  # DEACTIVATE
                self.is_full = False
            return False
        return self._changes_accounts(kind, fields.text(1), fields.text(2))

    def _chosen(self, transaction: TxnRequest) -> Iterator[_Write]:
        """Yield the puts and deletes of the branches that a transaction takes."""
        holds = all(map(self._holds, transaction.compare))
        for step in transaction.success if holds else transaction.failure:
            if step.HasField("request_put"):
                yield step.request_put
            elif step.HasField("request_delete_range"):
                yield step.request_delete_range
            elif step.HasField("request_txn"):
                yield from self._chosen(step.request_txn)

    def _holds(self, compare: Compare) -> bool:
        keys = range_of(compare.key, compare.range_end)
        if not self._has_keys(keys):
            return compare.target != Compare.VALUE and _satisfies(_MISSING, compare)
        found = self._store.range(keys, 2**63)
        return all(_satisfies(record, compare) for _, record in found)

    def _has_keys(self, keys: KeyRange) -> bool:
        return keys.low in keys and any(True for _ in self._store.range(keys, 1))

    def _writes(self, writes: list[_Write], user: bytes) -> bool:
        """Whether one request with the puts and deletes `writes` changes a key."""
        changes = False
        for write in writes:
            if isinstance(write, PutRequest):
                keys = one_key(write.key)
                if self._is_refused(write):
                    return False
                changes = True
            else:
                keys = range_of(write.key, write.range_end)
                changes = changes or self._has_keys(keys)
            if not self._may_write(user, keys):
                return False
        return changes

    def _is_refused(self, put: PutRequest) -> bool:
        lease = unsigned(put.lease)
        has_lease = self._leases.get(lease, lease in self._store.leases.by_id)
        needs_key = put.ignore_value or put.ignore_lease
        return (
            self.is_full
            or bool(lease and not has_lease)
            or (needs_key and self._store.get(put.key) is None)
        )

    def _may_write(self, name: bytes, keys: KeyRange) -> bool:
        accounts = self._accounts
        if not accounts.state.is_enabled:
            return True
        roles = accounts.users[name].roles if name in accounts.users else ()
        if ROOT in roles:
            return True
        grants = (grant for role in roles for grant in accounts.roles[role])
        ranges = [one.keys for one in grants if one.right is not KeyRight.READ]
        return covers(merged(ranges), keys)

    def _changes_accounts(self, kind: int, name: bytes, role: bytes) -> bool:
        """
        Whether a request about the user or role `name` might change the accounts.  A
        request of an unknown kind might.
        """
        accounts = self._accounts
        user, root = accounts.users.get(name), accounts.users.get(ROOT)
        is_enabled, is_role = accounts.state.is_enabled, name in accounts.roles
        can_grant = role == ROOT or role in accounts.roles
        return {
            _ENABLE: not is_enabled and root is not None and ROOT in root.roles,
            _DISABLE: is_enabled,
            _ADD_USER: user is None,
            _DELETE_USER: user is not None,
            _SET_PASSWORD: user is not None,
            _GRANT_ROLE: user is not None and can_grant and role not in user.roles,
            _REVOKE_ROLE: user is not None and role in user.roles,
            _ADD_ROLE: not is_role,
            _DELETE_ROLE: is_role,
            _GRANT_KEYS: is_role,
            _REVOKE_KEYS: is_role,
        }.get(kind, True)


def _satisfies(record: Record, compare: Compare) -> bool:
    """Whether one key's record passes a comparison of a transaction."""
    found, wanted = (
        (record.version, compare.version),
        (record.create_revision, compare.create_revision),
        (record.mod_revision, compare.mod_revision),
        (record.value, compare.value),
        (signed(record.lease), compare.lease),
    )[compare.target]
    return bool(_RELATIONS[compare.result](found, wanted))
