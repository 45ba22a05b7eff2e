"""
The errors of reads from the store; `kvdb.database` adds those of the node.
"""

from typing import Self

from kvdb.telemetry.limits import Limit


class DatabaseError(Exception):
    """
    @ivar hint: what the caller can do, one sentence; may be empty.
    @ivar limit: the limit that the request has hit, if that is why it failed.
    """

    def __init__(
        self, detail: str, hint: str = "", *, limit: Limit | None = None
    ) -> None:
        super().__init__(detail)
        self.hint = hint
        self.limit = limit

    def again(self) -> Self:
        """The same for another caller: an exception keeps the traceback of one."""
        error = type(self)(str(self), self.hint)
        error.limit = self.limit
        return error


class Unavailable(DatabaseError):
    """Nothing was done: no leader, too busy, or stopping.  Retry."""


class CompactedRevision(DatabaseError):
    """The requested history was compacted."""
