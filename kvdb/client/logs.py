"""
The client's logger, `kvdb.client`, in Python's `logging`.

Rule: a message may name endpoints and lease ids, but never a key, a value, a lock's
name or a credential.  Messages therefore do not quote what a member or proxy has sent.
The one exception is a key whose value a mapping cannot decode: somebody must mend it.
"""

from __future__ import annotations

import logging
from typing import Final

logger: Final = logging.getLogger("kvdb.client")


class _ErrorsByDefault(logging.Handler):
    """
    Prints errors to the standard error of a program that has not configured logging.

    Without any handler, Python would print the warnings too, although the client
    recovers from their causes by itself.  An error is different: it is an exception
    that no caller can catch, usually in one of the program's own functions.
    """

    def emit(self, record: logging.LogRecord) -> None:
        source: logging.Logger | None = logger
        while source is not None:
            if any(handler is not self for handler in source.handlers):
                return
            source = source.parent if source.propagate else None
        if logging.lastResort is not None:
            logging.lastResort.handle(record)


logger.addHandler(_ErrorsByDefault(logging.ERROR))
