"""
Users and their permissions, and the access file, which defines them:

::

    [roles.app]
    read = ["/app/", "/shared/"]      # prefixes of keys; "/" stands for all keys
    write = ["/app/"]

    [roles.operator]
    admin = true                      # membership, leadership, backup
    metrics = true

    [users.ann]
    secret = "$scrypt$ln=14,r=8,p=1$...$..."     # kvdbctl user hash
    roles = ["app", "operator"]

    [anonymous]                       # without credentials
    roles = []

Rules: what is not granted is refused; unknown names and fields are errors, and so is a
name that occurs twice, since a typing error must neither grant nor revoke access.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

from attrs import evolve, field, frozen

from kvdb.common.json_fields import DuplicateName, parse_json
from kvdb.common.key_range import KeyRange, merged, with_prefix
from kvdb.common.saved_text import decode_text, syntax_hint
from kvdb.common.toml_text import parse_toml
from kvdb.core.access.secrets import Hashed, parse_hashed

MAX_USERS: Final = 10_000
MAX_PREFIXES: Final = 256
"""
The most key prefixes that all roles of one user may grant, counted separately for
reading and for writing.
"""

USER_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
"""
Matches a valid name of a user or role.  Dots and colons are excluded, because they end
the name in a request's credentials.
"""

_ROLE_FIELDS: Final = frozenset({"read", "write", "admin", "metrics"})


@frozen(slots=True)
class Principal:
    """
    A user or anonymous client, and its permissions.

    @ivar name: None for anonymous clients.
    @ivar read, write: prefixes of the keys that it may read and write.
    @ivar admin: may change the membership, transfer leadership, take backups.
    @ivar metrics: may read `/metrics`.
    @ivar read_ranges, write_ranges: further keys that it may read and write, which are
        not all keys with a prefix.
    """

    name: str | None
    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()
    admin: bool = False
    metrics: bool = False
    read_ranges: tuple[KeyRange, ...] = ()
    write_ranges: tuple[KeyRange, ...] = ()
    _origin: Principal | None = field(default=None, init=False, eq=False, repr=False)

    def named(self, name: str | None) -> Principal:
        """
        Return a principal named `name` with this one's permissions.  The two share
        `readable` and `writable`, which are therefore computed once for any number of
        users with the same roles.
        """
        other = evolve(self, name=name)
        # Not an argument of the constructor, or `evolve` would copy it to a principal
        # with other permissions.
        object.__setattr__(other, "_origin", self)
        return other

    @cached_property
    def readable(self) -> Sequence[KeyRange]:
        """
        The keys that this principal may read, as sorted ranges that do not overlap.
        """
        if self._origin is not None:
            return self._origin.readable
        return merged([*map(with_prefix, self.read), *self.read_ranges])

    @cached_property
    def writable(self) -> Sequence[KeyRange]:
        """
        The keys that this principal may write, as sorted ranges that do not overlap.
        """
        if self._origin is not None:
            return self._origin.writable
        return merged([*map(with_prefix, self.write), *self.write_ranges])

    @property
    def is_known(self) -> bool:
        """Whether this principal is a named user, or has at least one permission."""
        keys = self.read or self.write or self.read_ranges or self.write_ranges
        return self.name is not None or bool(keys) or self.admin or self.metrics

    def __str__(self) -> str:
        return "anonymous" if self.name is None else f"user {self.name!r}"


UNRESTRICTED: Final = Principal(None, (b"",), (b"",), admin=True, metrics=True)
"""The principal of every client when access control is off: it may do everything."""


@frozen(slots=True)
class User:
    """
    A user's stored secret and permissions.

    @ivar hashed: the hash of the user's secret; None if the user has no secret, and so
        cannot log in with one.
    """

    hashed: Hashed | None
    principal: Principal


@frozen(slots=True)
class Access:
    """
    The access rules: all users, and the permissions of clients without credentials.

    @ivar users: by name.
    @ivar anonymous: the principal of clients without credentials.
    @ivar digest: see `kvdb.core.access.digest`; 0 unless a member has loaded the rules
        from its access file.
    """

    users: Mapping[str, User]
    anonymous: Principal
    digest: int = field(default=0, eq=False, repr=False)


@frozen(slots=True)
class _Roles:
    """
    The roles in an access file.

    @ivar combined: the permissions of each list of roles that was seen so far.
    """

    by_name: Mapping[str, Principal]
    combined: dict[tuple[str, ...], Principal] = field(factory=dict)


def parse_access(data: bytes) -> Access:
    """
    Parse the content of an access file, which is TOML or JSON of the same structure.

    @raise ValueError: the file is invalid; the message has the reason, in one line.
    """
    whole = parse_document(data)
    refuse_unknown_fields(whole, ("roles", "users", "anonymous"), "the file")
    roles = _Roles(
        {
            check_name(name, "role"): _role(
                table_at(body, f"roles.{name}"), f"roles.{name}"
            )
            for name, body in table_at(whole.get("roles", {}), "roles").items()
        }
    )
    raw_users = table_at(whole.get("users", {}), "users")
    if len(raw_users) > MAX_USERS:
        raise ValueError(
            f"there are {len(raw_users)} users; the maximum is {MAX_USERS}"
        )
    users = {
        check_name(name, "user"): _user(name, table_at(body, f"users.{name}"), roles)
        for name, body in raw_users.items()
    }
    anonymous = table_at(whole.get("anonymous", {}), "anonymous")
    refuse_unknown_fields(anonymous, ("roles",), "anonymous")
    return Access(users, _principal(None, anonymous, roles, "anonymous"))


def parse_document(data: bytes) -> dict[str, Any]:
    """Parse a file in TOML or JSON, or raise `ValueError` with the reason."""
    text = decode_text(data)
    is_json = text.lstrip().startswith("{")
    try:
        whole = parse_json(text) if is_json else parse_toml(text)
    except DuplicateName:
        raise  # the syntax is right, so no hint applies
    except (ValueError, RecursionError) as error:
        form = "JSON" if is_json else "TOML"
        hint = syntax_hint(text, error)
        raise ValueError(f"is not valid {form} ({error}){hint}") from None
    return table_at(whole, "the file")


def _role(body: dict[str, Any], where: str) -> Principal:
    refuse_unknown_fields(body, _ROLE_FIELDS, where)
    return Principal(
        None,
        _prefixes(body.get("read", []), f"{where}.read"),
        _prefixes(body.get("write", []), f"{where}.write"),
        _flag(body.get("admin", False), f"{where}.admin"),
        _flag(body.get("metrics", False), f"{where}.metrics"),
    )


def _user(name: str, body: dict[str, Any], roles: _Roles) -> User:
    where = f"users.{name}"
    refuse_unknown_fields(body, ("secret", "roles"), where)
    return User(secret_of(body, where), _principal(name, body, roles, where))


def secret_of(body: dict[str, Any], where: str) -> Hashed:
    """Return the hashed secret in a user's table, whose dotted name is `where`."""
    secret = body.get("secret")
    if not isinstance(secret, str):
        raise ValueError(f"{where} has no secret: create one with kvdbctl user hash")
    try:
        return parse_hashed(secret)
    except ValueError as error:
        raise ValueError(f"{where}.secret {error}") from None


def _principal(
    name: str | None, body: dict[str, Any], roles: _Roles, where: str
) -> Principal:
    names = body.get("roles", [])
    if not isinstance(names, list) or not all(isinstance(n, str) for n in names):
        raise ValueError(f"{where}.roles is not a list of role names")
    key = tuple(names)
    if key not in roles.combined:
        roles.combined[key] = _combine(names, roles.by_name, where)
    return roles.combined[key].named(name)


def _combine(
    names: Sequence[str], roles: Mapping[str, Principal], where: str
) -> Principal:
    """Return an unnamed principal with the permissions of all the roles in `names`."""
    for one in names:
        if one not in roles:
            known = ", ".join(sorted(roles)) or "none"
            raise ValueError(
                f"{where}.roles has an unknown role {one!r}; the roles are: {known}"
            )
    mine = [roles[one] for one in names]
    read = tuple(dict.fromkeys(p for role in mine for p in role.read))
    write = tuple(dict.fromkeys(p for role in mine for p in role.write))
    if max(len(read), len(write)) > MAX_PREFIXES:
        raise ValueError(f"{where} has more than {MAX_PREFIXES} prefixes")
    admin, metrics = any(r.admin for r in mine), any(r.metrics for r in mine)
    return Principal(None, read, write, admin, metrics)


def _prefixes(value: Any, where: str) -> tuple[bytes, ...]:
    if not isinstance(value, list) or not all(isinstance(p, str) for p in value):
        raise ValueError(f"{where} is not a list of prefixes")
    return tuple(b"" if prefix == "/" else prefix.encode() for prefix in value)


def _flag(value: Any, where: str) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"{where} is not true or false")
    return value


def table_at(value: Any, where: str) -> dict[str, Any]:
    """Return `value`, found at `where`; raise `ValueError` unless it is a table."""
    if not isinstance(value, dict):
        raise ValueError(f"{where} is not a table")
    return value


def check_name(name: str, what: str) -> str:
    """Return the `name` of a user or role; raise `ValueError` if it is invalid."""
    if USER_NAME.fullmatch(name) is None:
        raise ValueError(
            f"{name!r} is not a valid {what} name: use 1 to 64 letters, digits, - and _"
        )
    return name


def refuse_unknown_fields(
    body: dict[str, Any], known: Collection[str], where: str
) -> None:
    """Raise `ValueError` if the table `body` has a field that is not in `known`."""
    for name in body:
        if name not in known:
            fields = ", ".join(sorted(known))
            raise ValueError(
                f"{where} has an unknown field {name!r}; known fields: {fields}"
            )
