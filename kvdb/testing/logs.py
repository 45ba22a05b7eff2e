"""Keeps the end of each member's log, for the report of a failed test."""

from __future__ import annotations

import logging
from collections import deque
from typing import Final

KEPT_LOG_LINES: Final = 10_000
"""The most events of one member's log that are kept in memory."""


class MemberLog(logging.Handler):
    """
    The end of one member's log.

    @ivar lines: the formatted events, oldest first.
    @ivar logger: the logger to which the member's events must be sent.
    """

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=KEPT_LOG_LINES)
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        # Unlike a logger from `getLogger`, this one has no parent.  So the events stay
        # out of the test's `caplog`, and the test's log levels do not filter them.
        self.logger = logging.Logger("kvdb.member")
        self.logger.addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(self.format(record))
