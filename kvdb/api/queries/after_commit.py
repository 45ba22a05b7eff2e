"""
Failures between the commit of a request and its response.

Most errors tell the client that nothing was done, so that it may retry, or forget the
request.  After a commit that would be wrong: a lock's key, for example, would stay
without an owner.  Code that can fail there runs inside `after_commit`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from kvdb.core.database import (
    CompactedRevision,
    NoSpace,
    NotCapable,
    OutcomeUnknown,
    TooLong,
    Unavailable,
)
from kvdb.core.store.engine.base import EngineError


@contextmanager
def after_commit(
    has_changed: bool = True,
    done: str = "the request was applied",
    hint: str = "Read the keys from another member before you repeat the request.",
) -> Iterator[None]:
    """
    A context manager for the work that follows the commit of a request.  It turns each
    error from which a client would conclude that nothing was changed into
    `OutcomeUnknown`.

    @param has_changed: False if the request has changed nothing so far; errors then
        pass as they are.
    @param done: what has been applied, for the error's message.
    """
    try:
        yield
    except (Unavailable, NoSpace, NotCapable, TooLong, CompactedRevision) as error:
        if not has_changed:
            raise
        raise OutcomeUnknown(f"{done}, and then: {error}", hint) from error
    except EngineError as error:
        if not has_changed:
            raise
        # The engine's message names paths of the server, and is meant for its log.
        detail = f"{done}, and then this member could not read its store"
        raise OutcomeUnknown(detail, hint) from error
