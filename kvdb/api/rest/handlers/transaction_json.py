"""
Transactions in JSON.

::

    {"if":   [{"key": "/a", "revision": 5}, {"key": "/b", "exists": false}],
     "then": [{"put": "/a", "value": "1"}, {"delete": "/b"}, {"get": "/c"}],
     "else": [{"get": "/a"}, {"list": "/d/", "limit": 10}],
     "create_lease": {"id": "1f", "ttl": 30},
     "end_lease": "2e"}

Rules: unknown fields are errors, since a typing error must not change what is done; the
error names the item.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from attrs import frozen

from kvdb.api.http.body_limit import value_limit
from kvdb.api.http.responses import Problem
from kvdb.api.rest.handlers.listing import DEFAULT_KEYS, MAX_KEYS
from kvdb.api.rest.json_bodies import bytes_field
from kvdb.api.rest.parsing import key_too_long, lease_id_of
from kvdb.common.api_limits import MAX_REVISION, MAX_TTL
from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.core.access.rights import Need, Right
from kvdb.core.store.transaction import Compare, DeleteKeys, PutKey, Relation, Target
from kvdb.core.telemetry.limits import Limit

MAX_OPERATIONS: Final = 128
"""The most compares in a transaction, and operations in each branch, as in etcd."""

CHILD_ORDERS: Final = ("oldest", "newest")
"""The values of `children` in a list, which say which keys come first."""

_BRANCHES: Final = ("then", "else")
_RELATIONS: Final = {relation.name.lower(): relation for relation in Relation}
_NUMBERS: Final = {
    "revision": Target.MOD,
    "create_revision": Target.CREATE,
    "version": Target.VERSION,
}


@frozen(slots=True)
class GetKey:
    """The operation of a transaction that reads one key."""

    key: bytes


@frozen(slots=True)
class ListKeys:
    """
    The operation of a transaction that reads the first `limit` keys of a range.

    @ivar children: one of `CHILD_ORDERS` to read only the keys without a slash after
        the prefix, in the order of their creation; otherwise empty.
    @ivar max_create_revision: the children that were created later are left out.
    """

    keys: KeyRange
    limit: int
    keys_only: bool
    children: str = ""
    max_create_revision: int = MAX_REVISION


Step = PutKey | DeleteKeys | GetKey | ListKeys


@frozen(slots=True)
class WantedTransaction:
    """
    A transaction as parsed from a client's JSON, before it becomes a command.

    @ivar needs: the permissions that its compares and both of its branches require.
    @ivar created_lease, ttl, ended_lease: as in
        `kvdb.core.store.transaction.Transaction`.
    """

    compares: Sequence[Compare]
    success: Sequence[Step]
    failure: Sequence[Step]
    needs: Sequence[Need]
    created_lease: int = 0
    ttl: int = 0
    ended_lease: int = 0

    @property
    def is_read(self) -> bool:
        """Whether the transaction only reads, in both of its branches."""
        return not (self.created_lease or self.ended_lease) and all(
            isinstance(step, GetKey | ListKeys)
            for step in (*self.success, *self.failure)
        )


def parse_transaction(
    document: Mapping[str, Any], max_key_bytes: int, max_value_bytes: int
) -> WantedTransaction:
    """
    Parse and validate the JSON body of `POST /_/txn`.

    @raise Problem: the transaction is invalid.
    """
    _check_fields(document, ("if", *_BRANCHES, "create_lease", "end_lease"))
    reader = _Reader(max_key_bytes, max_value_bytes, [])
    compares = list(_each(document, "if", reader.compare))
    success, failure = (list(_each(document, n, reader.step)) for n in _BRANCHES)
    needs = reader.needs
    created = ttl = ended = 0
    if "create_lease" in document:
        created, ttl = _new_lease_of(document["create_lease"])
    if "end_lease" in document:
        ended = _id_of(document["end_lease"], "end_lease")
        if ended == created:
            raise Problem(
                400, "create_lease and end_lease of one lease cannot be combined"
            )
    if created or ended:
        # Even the end of an unknown lease uses up an idempotency key for all users.
        needs.append(Need(Right.WRITE_ANY))
    return WantedTransaction(compares, success, failure, needs, created, ttl, ended)


def _new_lease_of(fields: Any) -> tuple[int, int]:
    """Parse `create_lease` into the lease's id and its time to live."""
    if not isinstance(fields, dict) or fields.keys() != {"id", "ttl"}:
        raise Problem(400, 'create_lease must be {"id": "HEX", "ttl": SECONDS}')
    ttl = fields["ttl"]
    if type(ttl) is not int or not 1 <= ttl <= MAX_TTL:
        raise Problem(400, f"create_lease: ttl must be a number from 1 to {MAX_TTL}")
    return _id_of(fields["id"], "create_lease: id"), ttl


def _each(
    document: Mapping[str, Any], name: str, parse: Callable[[Mapping[str, Any]], Any]
) -> Iterator[Any]:
    items = document.get(name, [])
    if not isinstance(items, list):
        raise Problem(400, f"{name} must be a list")
    if len(items) > MAX_OPERATIONS:
        raise Problem(
            400,
            f"{name} has more than {MAX_OPERATIONS} items",
            limit=Limit.TRANSACTION_OPERATIONS,
        )
    for number, item in enumerate(items):
        try:
            if not isinstance(item, dict):
                raise Problem(400, "not a JSON object")
            yield parse(item)
        except Problem as problem:
            detail = f"{name}, item {number + 1}: {problem}"
            raise Problem(
                problem.status,
                detail,
                problem.hint,
                limit=problem.limit,
                reason=problem.reason,
            ) from None


def _check_fields(fields: Mapping[str, Any], known: Sequence[str]) -> None:
    for name in fields:
        if name not in known:
            raise Problem(
                400, f"unknown field {name!r}", f"Known fields: {', '.join(known)}."
            )


@frozen(slots=True)
class _Reader:
    """Parses a transaction's JSON items, and collects the permissions they require."""

    max_key_bytes: int
    max_value_bytes: int
    needs: list[Need]

    def compare(self, item: Mapping[str, Any]) -> Compare:
        """Parse one compare, which is an item of the transaction's `if` list."""
        keys = self._keys(item, Right.READ, "key", "prefix")
        about = [name for name in item if name not in _NAMES and name != "relation"]
        if len(about) != 1:
            raise Problem(
                400,
                "requires one condition",
                f"Conditions: {', '.join(_CONDITIONS)}.",
            )
        [name] = about
        relation = _relation_of(item)
        if name == "exists":
            exists = item[name]
            if not isinstance(exists, bool) or "relation" in item:
                raise Problem(400, "exists must be true or false, without a relation")
            relation = Relation.GREATER if exists else Relation.EQUAL
            return Compare(keys, Target.CREATE, relation, 0)
        if name in ("value", "value_base64"):
            value = bytes_field(item, "value")
            if value is None:
                raise Problem(400, "value must be text")
            return Compare(keys, Target.VALUE, relation, value)
        if name == "lease":
            lease = _lease_of(item[name])
            # Signed, as in `kvdb.core.store.transaction.Compare`.
            return Compare(keys, Target.LEASE, relation, lease - (lease >> 63 << 64))
        if name not in _NUMBERS:
            raise Problem(
                400, f"unknown field {name!r}", f"Conditions: {', '.join(_CONDITIONS)}."
            )
        return Compare(keys, _NUMBERS[name], relation, _number_of(item[name], name))

    def step(self, item: Mapping[str, Any]) -> Step:
        """Parse one operation, which is an item of the `then` or `else` list."""
        kinds = [name for name in _STEPS if name in item]
        if len(kinds) != 1:
            raise Problem(
                400, "requires one of put, delete, delete_prefix, get and list"
            )
        [kind] = kinds
        if kind.startswith("put"):
            _check_fields(item, (kind, "value", "value_base64", "lease", "keep_lease"))
            keys = self._keys(item, Right.WRITE, "put")
            value = bytes_field(item, "value")
            if value is None:
                raise Problem(400, "a put requires a value")
            if len(value) > self.max_value_bytes:
                raise value_limit(self.max_value_bytes).exceeded(len(value))
            return PutKey(keys.low, value, _lease_of_put(item))
        if kind.startswith("list"):
            return self._list(item, kind)
        _check_fields(item, (kind,))
        if kind.startswith("get"):
            keys = self._keys(item, Right.READ, "get")
            return GetKey(keys.low)
        keys = self._keys(item, Right.WRITE, "delete", "delete_prefix")
        return DeleteKeys(keys)

    def _list(self, item: Mapping[str, Any], kind: str) -> ListKeys:
        bound = "max_create_revision"
        _check_fields(item, (kind, "limit", "keys_only", "children", bound))
        limit = item.get("limit", DEFAULT_KEYS)
        if type(limit) is not int or not 1 <= limit <= MAX_KEYS:
            raise Problem(400, f"limit must be a number from 1 to {MAX_KEYS}")
        keys_only = item.get("keys_only", False)
        if not isinstance(keys_only, bool):
            raise Problem(400, "keys_only must be true or false")
        children = item.get("children", "")
        if "children" in item and children not in CHILD_ORDERS:
            raise Problem(400, f"children must be {' or '.join(CHILD_ORDERS)}")
        if bound in item and not children:
            raise Problem(
                400,
                f"{bound} cannot be combined with a list of all keys",
                "Give children too.",
            )
        newest = _number_of(item.get(bound, MAX_REVISION), bound)
        keys = self._keys(item, Right.READ, "", "list")
        return ListKeys(keys, limit, keys_only, children, newest)

    def _keys(
        self, item: Mapping[str, Any], right: Right, of_key: str, of_prefix: str = ""
    ) -> KeyRange:
        """
        Return the key or prefix that `item` names in the field `of_key` or `of_prefix`,
        and record that the transaction needs the permission `right` for it.  An empty
        name stands for a field that the item cannot have.
        """
        key = bytes_field(item, of_key) if of_key else None
        prefix = bytes_field(item, of_prefix) if of_prefix else None
        if (key is None) == (prefix is None):
            names = " or ".join(filter(None, (of_key, of_prefix)))
            raise Problem(400, f"requires {names}")
        name, given = (of_prefix, prefix) if key is None else (of_key, key)
        assert given is not None, "one of them is there"
        if not given and (key is not None or right is Right.WRITE):
            raise Problem(400, f"{name} is empty")
        if len(given) > self.max_key_bytes:
            raise key_too_long(name, given, self.max_key_bytes)
        keys = with_prefix(given) if key is None else one_key(given)
        self.needs.append(Need(right, keys))
        return keys


_NAMES: Final = ("key", "key_base64", "prefix", "prefix_base64")
_CONDITIONS: Final = (*_NUMBERS, "value", "lease", "exists")
_STEPS: Final = (
    *("put", "put_base64", "get", "get_base64", "list", "list_base64"),
    *("delete", "delete_base64", "delete_prefix", "delete_prefix_base64"),
)


def _number_of(number: Any, name: str) -> int:
    """Validate a revision or a version, which is the value of the JSON field `name`."""
    if type(number) is not int or not 0 <= number <= MAX_REVISION:
        raise Problem(400, f"{name} must be a number from 0 to {MAX_REVISION}")
    return number


def _relation_of(item: Mapping[str, Any]) -> Relation:
    name = item.get("relation", "equal")
    if not isinstance(name, str) or name not in _RELATIONS:
        raise Problem(400, f"relation must be one of {', '.join(_RELATIONS)}")
    return _RELATIONS[name]


def _lease_of_put(item: Mapping[str, Any]) -> int | None:
    """
    Return the lease that a put gives its key: 0 for none, and None to keep its own.
    """
    keeps = item.get("keep_lease", False)
    if not isinstance(keeps, bool) or (keeps and "lease" in item):
        raise Problem(
            400, "keep_lease must be true or false, and cannot be combined with lease"
        )
    if keeps:
        return None
    return _lease_of(item["lease"]) if "lease" in item else 0


def _lease_of(text: Any) -> int:
    """Parse a lease's id from JSON text.  All zeros mean no lease, and yield 0."""
    if isinstance(text, str) and text and not text.strip("0"):
        return 0
    return _id_of(text, "lease")


def _id_of(text: Any, name: str) -> int:
    """Parse the id of a lease, which is the value `text` of the JSON field `name`."""
    if not isinstance(text, str):
        raise Problem(400, f"{name} must be the id of a lease, as text")
    return lease_id_of(text.encode("utf-8", "replace"))
