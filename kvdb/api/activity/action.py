"""
A client's request in a form that is the same for every API.

Rule: the fields that observers read never hold a value, a secret or the text of an
error, which can quote anything that the client has sent.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.common.key_range import KeyRange
from kvdb.core.access.rules import Principal

Keys = Sequence[bytes | KeyRange]
"""The single keys and the ranges of keys that a request names."""


class Kind(enum.Enum):
    """
    The class of an operation, which decides how its requests are recorded and counted.

    @ivar CHANGE: a write that is always recorded.
    @ivar BACKUP: a read of the whole store, which is always recorded.
    @ivar RENEWAL: a write that is recorded only if it is refused.
    @ivar READ: a read or a login, which is recorded only if it is refused.
    @ivar PROBE: a health check, which is neither recorded nor counted.
    """

    CHANGE = enum.auto()
    BACKUP = enum.auto()
    RENEWAL = enum.auto()
    READ = enum.auto()
    PROBE = enum.auto()


@frozen(slots=True)
class Operation:
    """What a request asks for, under the name that the audit log uses."""

    name: str
    kind: Kind = Kind.CHANGE


GET: Final = Operation("get", Kind.READ)
PUT: Final = Operation("put")
READ_TRANSACTION: Final = Operation("txn", Kind.READ)
UNKNOWN_OPERATION: Final = Operation("unknown", Kind.READ)


class Result(enum.StrEnum):
    """
    The outcome of a request.

    @ivar UNCHANGED: a condition did not hold, or the key or lease does not exist.
    @ivar DENIED: the credentials are wrong, or a permission is missing.
    @ivar REFUSED: nothing was done, for another reason.
    @ivar UNKNOWN: a write may or may not have been applied.
    """

    OK = "ok"
    UNCHANGED = "unchanged"
    DENIED = "denied"
    REFUSED = "refused"
    UNKNOWN = "unknown"


@define(slots=True, eq=False)
class Action:
    """
    One request.  The API that serves it fills in the fields, and then calls `finish`.

    @ivar api: `http`, `grpc` or `gateway`; `peer` for a member's request to rejoin.
    @ivar user: the authenticated user; None for an anonymous or unknown client.
    @ivar size: the bytes of the bodies or messages of the request and its response.
    @ivar credentials, certificate_name: what the client has presented.  They identify
        the user of a request that ends before it is authenticated.
    @ivar details: further fields for the audit log, such as the id of a lease.
    @ivar names: fields with names of users and roles, as the client has typed them.
        Any of them may be a password that was typed in the wrong place.
    @ivar status: the HTTP status or the name of the gRPC status; None if the client was
        sent none.
    """

    _finished: Callable[[Action], None]
    api: str
    operation: Operation
    address: str
    keys: Keys = ()
    user: str | None = None
    size: int = 0
    credentials: bytes | None = field(default=None, repr=False)
    certificate_name: str | None = None
    details: dict[str, str | int] = field(factory=dict)
    names: Sequence[tuple[str, str]] = field(default=(), repr=False)
    revision: int | None = None
    result: Result | None = None
    status: int | str | None = None
    has_hung_up: bool = False

    def note_user(self, principal: Principal) -> Principal:
        """Note the authenticated client `principal`, and return it."""
        self.user = principal.name
        return principal

    def finish(self, result: Result, status: int | str | None) -> None:
        """Report the request to the observers, unless that has been done already."""
        if self.result is None:
            self.result, self.status = result, status
            self._finished(self)

    def hang_up(self) -> None:
        """Finish a request whose client has stopped waiting for the response."""
        self.has_hung_up = True
        self.finish(Result.UNKNOWN, None)

    def part(self, keys: Keys) -> Action:
        """Return an unfinished action for one more request on this action's stream."""
        return evolve(self, keys=keys, size=0, details={}, result=None)
