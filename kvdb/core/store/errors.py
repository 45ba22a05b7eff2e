"""
The errors of reads from the store; `kvdb.core.database` adds those of the node.
"""

from typing import Self

from kvdb.common.names.errors import ErrorName
from kvdb.core.telemetry.limits import Limit


class DatabaseError(Exception):
    """
    The base class of the errors with which a request to the database fails.

    @ivar hint: one sentence that says what the caller can do; may be empty.
    @ivar limit: the limit that the request has hit, if that is why it failed.
    @ivar reason: its name in the HTTP API; None for the general one of its status.
    """

    reason: ErrorName | None = None

    def __init__(
        self,
        detail: str,
        hint: str = "",
        *,
        limit: Limit | None = None,
        reason: ErrorName | None = None,
    ) -> None:
        super().__init__(detail)
        self.hint = hint
        self.limit = limit
        if reason:  # a program's subclass may have its own attribute of this name
            self.reason = reason

    def again(self) -> Self:
        """
        Create a copy of this error for another caller.  Callers cannot share one
        exception, because an exception keeps its traceback.
        """
        error = type(self)(str(self), self.hint)
        error.limit = self.limit
        if error.reason != self.reason:
            error.reason = self.reason
        return error


class Unavailable(DatabaseError):
    """
    The request had no effect and can be retried: there is no leader, or the member is
    too busy or is stopping.
    """


class CompactedRevision(DatabaseError):
    """The requested history was compacted."""
