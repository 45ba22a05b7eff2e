"""
The longest body that a request may have, and the error for a longer one.
"""

from __future__ import annotations

from attrs import frozen

from kvdb.api.http.responses import Problem
from kvdb.core.telemetry.limits import Limit


@frozen(slots=True)
class BodyLimit:
    """
    The maximum length of one kind of request body, and the wording of its error.

    @ivar what: what the error calls the body, such as "the value".
    @ivar hint: a sentence for the error that names the server option which changes the
        limit; empty if no option does.
    """

    max_bytes: int
    what: str
    limit: Limit
    hint: str = ""

    def exceeded(self, size: int, is_whole: bool = True) -> Problem:
        """
        Return the 413 error for a body of `size` bytes, which exceeds this limit.

        @param is_whole: false if more of the body may follow.
        """
        has = f"{size} bytes" if is_whole else f"at least {size} bytes"
        detail = f"{self.what} has {has}, the limit is {self.max_bytes} bytes"
        return Problem(413, detail, self.hint, limit=self.limit)


def value_limit(max_bytes: int) -> BodyLimit:
    """Return the limit for a request body that is the value of a key."""
    hint = "The limit is the server's --max-value-bytes."
    return BodyLimit(max_bytes, "the value", Limit.VALUE_SIZE, hint)
