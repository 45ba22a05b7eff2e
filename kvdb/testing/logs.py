"""Keeps the end of each member's log, for the report of a failed test."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvdb.embed.forwarded_log import LOGGER

KEPT_LOG_LINES: Final = 10_000
"""The most events of one member's log that are kept in memory."""


class _Collector(logging.Handler):
    """Formats and keeps the log records of the member in one data directory."""

    def __init__(self, data_dir: str) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=KEPT_LOG_LINES)
        self.addFilter(lambda record: vars(record).get("kvdb_data_dir") == data_dir)
        self.setFormatter(
            logging.Formatter("{asctime} {levelname} {message}", style="{")
        )

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(self.format(record))


@contextmanager
def collected_log(data_dir: str) -> Iterator[deque[str]]:
    """Collect the log of the member in `data_dir` during a `with` block."""
    logger, collector = logging.getLogger(LOGGER), _Collector(data_dir)
    level = logger.level
    # The member's own option `log_level` decides which events arrive.
    logger.setLevel(logging.DEBUG)
    logger.addHandler(collector)
    try:
        yield collector.lines
    finally:
        logger.removeHandler(collector)
        logger.setLevel(level)
