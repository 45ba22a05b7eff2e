"""
Errors of etcd's API: a code of gRPC, and a text.

Clients recognize an error by its text, so the texts here are those of etcd, letter for
letter.  A cause that etcd does not have gets a text of its own.  A service raises
`EtcdError`, mostly by one of the names below::

    raise errors.key_not_found()

or lets errors of the database pass, which the transports map with `error_of`.
"""

from __future__ import annotations

from enum import IntEnum
from functools import partial
from typing import Final

from twisted.internet.defer import CancelledError
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.http.responses import drop_tracebacks
from kvdb.core.database import (
    CompactedRevision,
    DatabaseError,
    MembershipRefused,
    NoLeader,
    NoSpace,
    NotALearner,
    NotCapable,
    NotCaughtUp,
    OutcomeUnknown,
    QuorumAtRisk,
    Revoked,
    Stopping,
    TimedOut,
    TooLong,
    Unavailable,
    UnknownMember,
)
from kvdb.core.telemetry.limits import Limit

log = Logger(namespace="kvdb.etcd")


class Code(IntEnum):
    """The status codes of gRPC (grpc/doc/statuscodes.md)."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @property
    def go_name(self) -> str:
        """The status code's name as Go's gRPC library spells it, such as `NotFound`."""
        name = self.name.replace("CANCELLED", "CANCELED")
        return name.title().replace("_", "") if self else name


class EtcdError(Exception):
    """
    The error with which a call of etcd's API fails.

    @ivar code: the gRPC status code.
    @ivar text: the message that the client receives.
    @ivar limit: the limit that the call has hit, if that is why it failed.
    """

    def __init__(self, code: int, text: str, *, limit: Limit | None = None) -> None:
        super().__init__(text)
        self.code = Code(code)
        self.text = text
        self.limit = limit

    @property
    def status(self) -> str:
        """
        The error's code and text in one string, as Go's gRPC library formats them.
        """
        return f"rpc error: code = {self.code.go_name} desc = {self.text}"


def _server_error(
    code: Code, text: str, limit: Limit | None = None
) -> partial[EtcdError]:
    """Return a factory of errors whose text is `text` after etcd's usual prefix."""
    return partial(EtcdError, code, "etcdserver: " + text, limit=limit)


# Calls.  The first two texts are those of etcd's gRPC library.
cancelled: Final = partial(EtcdError, Code.CANCELLED, "context canceled")
deadline_exceeded: Final = partial(
    EtcdError, Code.DEADLINE_EXCEEDED, "context deadline exceeded"
)
internal: Final = partial(
    EtcdError, Code.INTERNAL, "internal error; see the server's log"
)

# Keys.
empty_key: Final = _server_error(Code.INVALID_ARGUMENT, "key is not provided")
key_not_found: Final = _server_error(Code.INVALID_ARGUMENT, "key not found")
invalid_sort_option: Final = _server_error(Code.INVALID_ARGUMENT, "invalid sort option")
value_provided: Final = _server_error(Code.INVALID_ARGUMENT, "value is provided")
lease_provided: Final = _server_error(Code.INVALID_ARGUMENT, "lease is provided")
too_many_operations: Final = _server_error(
    Code.INVALID_ARGUMENT,
    "too many operations in txn request",
    Limit.TRANSACTION_OPERATIONS,
)
duplicate_key: Final = _server_error(
    Code.INVALID_ARGUMENT, "duplicate key given in txn request"
)
compacted: Final = _server_error(
    Code.OUT_OF_RANGE, "mvcc: required revision has been compacted"
)
future_revision: Final = _server_error(
    Code.OUT_OF_RANGE, "mvcc: required revision is a future revision"
)
no_space: Final = _server_error(
    Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"
)
request_too_large: Final = _server_error(
    Code.INVALID_ARGUMENT, "request is too large", Limit.REQUEST_SIZE
)
message_too_large: Final = _server_error(
    Code.RESOURCE_EXHAUSTED, "request is too large", Limit.REQUEST_SIZE
)
"""The error for a gRPC message that the transport refuses for its length alone."""
response_too_large: Final = _server_error(  # etcd has no limit
    Code.RESOURCE_EXHAUSTED,
    "the response is too large, the changes were made",
    Limit.RESPONSE_SIZE,
)
too_many_requests: Final = _server_error(Code.RESOURCE_EXHAUSTED, "too many requests")

# Leases and watches.
lease_not_found: Final = _server_error(Code.NOT_FOUND, "requested lease not found")
lease_exists: Final = _server_error(Code.FAILED_PRECONDITION, "lease already exists")
lease_ttl_too_large: Final = _server_error(Code.OUT_OF_RANGE, "too large lease TTL")

# Members.
peer_url_exists: Final = _server_error(
    Code.FAILED_PRECONDITION, "Peer URLs already exists"
)
too_few_started: Final = _server_error(
    Code.FAILED_PRECONDITION,
    "re-configuration failed due to not enough started members",
)
bad_member_urls: Final = _server_error(
    Code.INVALID_ARGUMENT, "given member URLs are invalid"
)
member_not_found: Final = _server_error(Code.NOT_FOUND, "member not found")
not_a_learner: Final = _server_error(
    Code.FAILED_PRECONDITION, "can only promote a learner member"
)
learner_not_ready: Final = _server_error(
    Code.FAILED_PRECONDITION,
    "can only promote a learner member which is in sync with leader",
)
too_many_learners: Final = _server_error(
    Code.FAILED_PRECONDITION, "too many learner members in cluster"
)
bad_leader_transferee: Final = _server_error(
    Code.FAILED_PRECONDITION, "bad leader transferee"
)

# Users and roles.
root_user_missing: Final = _server_error(
    Code.FAILED_PRECONDITION, "root user does not exist"
)
root_role_missing: Final = _server_error(
    Code.FAILED_PRECONDITION, "root user does not have root role"
)
user_exists: Final = _server_error(Code.FAILED_PRECONDITION, "user name already exists")
user_empty: Final = _server_error(Code.INVALID_ARGUMENT, "user name is empty")
user_not_found: Final = _server_error(Code.FAILED_PRECONDITION, "user name not found")
role_exists: Final = _server_error(Code.FAILED_PRECONDITION, "role name already exists")
role_empty: Final = _server_error(Code.INVALID_ARGUMENT, "role name is empty")
role_not_found: Final = _server_error(Code.FAILED_PRECONDITION, "role name not found")
role_not_granted: Final = _server_error(
    Code.FAILED_PRECONDITION, "role is not granted to the user"
)
permission_not_granted: Final = _server_error(
    Code.FAILED_PRECONDITION, "permission is not granted to the role"
)
permission_not_given: Final = _server_error(
    Code.INVALID_ARGUMENT, "permission not given"
)
authentication_failed: Final = _server_error(
    Code.INVALID_ARGUMENT, "authentication failed, invalid user ID or password"
)
permission_denied: Final = _server_error(Code.PERMISSION_DENIED, "permission denied")
auth_not_enabled: Final = _server_error(
    Code.FAILED_PRECONDITION, "authentication is not enabled"
)
accounts_in_file: Final = _server_error(  # etcd has no such file
    Code.FAILED_PRECONDITION, "users and roles are defined in the access file"
)
no_password: Final = _server_error(
    Code.FAILED_PRECONDITION, "the user was added without a password"
)
invalid_auth_token: Final = _server_error(Code.UNAUTHENTICATED, "invalid auth token")
invalid_auth_management: Final = _server_error(
    Code.INVALID_ARGUMENT, "invalid auth management"
)

# The cluster.
no_leader: Final = _server_error(Code.UNAVAILABLE, "no leader")
not_leader: Final = _server_error(Code.FAILED_PRECONDITION, "not leader")
leader_changed: Final = _server_error(Code.UNAVAILABLE, "leader changed")
stopped: Final = _server_error(Code.UNAVAILABLE, "server stopped")
timed_out: Final = _server_error(Code.UNAVAILABLE, "request timed out")


def key_too_long(length: int, limit: int) -> EtcdError:
    """
    Build the error for a key of `length` bytes that exceeds kvdb's `limit` on the
    length of keys.  etcd has no such limit.
    """
    text = f"etcdserver: the key has {length} bytes, the limit is {limit}"
    return EtcdError(Code.INVALID_ARGUMENT, text, limit=Limit.KEY_SIZE)


def after_changes(reason: str) -> EtcdError:
    """
    Build the error for a call that failed after it proposed a write.  The text does not
    begin with `reason`, from which a client would conclude that nothing was changed.
    """
    text = f"etcdserver: changes may have been made, and then: {reason}"
    return EtcdError(Code.UNAVAILABLE, text)


def unavailable(error: Unavailable) -> EtcdError:
    """Build the error for a refusal for which etcd has no text of its own."""
    return EtcdError(Code.UNAVAILABLE, f"etcdserver: {error}", limit=error.limit)


def error_of(failure: Failure) -> EtcdError:
    """Convert the failure of a call into the `EtcdError` that the client receives."""
    error = failure.value
    if isinstance(error, EtcdError | DatabaseError):
        drop_tracebacks(failure)
    mapped = _convert(failure)
    if isinstance(error, DatabaseError) and error.limit is not None:
        mapped.limit = error.limit
    return mapped


def _convert(failure: Failure) -> EtcdError:
    match error := failure.value:
        case EtcdError():
            return error
        case Unavailable(limit=Limit.WAITING_WRITES):  # first, as it comes in floods
            return unavailable(error)
        case UnknownMember():
            return member_not_found()
        case NotALearner():
            return not_a_learner()
        case NotCaughtUp():
            return learner_not_ready()
        case QuorumAtRisk():
            return too_few_started()
        case MembershipRefused() | NotCapable():  # etcd does not say why
            return EtcdError(Code.FAILED_PRECONDITION, f"etcdserver: {error}")
        case CompactedRevision():
            return compacted()
        case NoSpace():
            return no_space()
        case Revoked():
            return permission_denied()
        case TooLong():
            return request_too_large()
        case OutcomeUnknown(__cause__=NoLeader()):
            return after_changes("no leader")
        case OutcomeUnknown(__cause__=Unavailable(limit=Limit() as limit) as cause):
            refusal = after_changes(str(cause))
            refusal.limit = limit
            return refusal
        case OutcomeUnknown() | TimedOut():
            return timed_out()
        # Nothing was done in any of the next cases, so clients may retry.  Go's
        # client retries reads and watches by the code alone, and writes never.
        case Stopping():
            return stopped()
        case NoLeader():
            return no_leader()
        case Unavailable():
            return unavailable(error)
        case CancelledError():
            return cancelled()
    log.failure("a call failed unexpectedly", failure)
    return internal()
