"""Passes the log of an embedded member's process on to Python's `logging`."""

from __future__ import annotations

import json
import logging
from typing import Final

LOGGER: Final = "kvdb.member"
"""The parent of the loggers that get members' events, such as `kvdb.member.raft`."""

_LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.CRITICAL,
}


def forward(line: str, data_dir: str, logger: logging.Logger | None = None) -> bool:
    """
    Log a line of the output of the member in `data_dir`.

    @param logger: gets the line in place of the loggers under `kvdb.member`.
    @return: whether the line was an event of the member's log.  Other output, such as
        Python's own traceback, is logged as a warning.
    """
    extra = {"kvdb_data_dir": data_dir}
    try:
        event = json.loads(line)
        level, message = _LEVELS[event["level"]], event["message"]
        name = f"{LOGGER}.{event['namespace'].removeprefix('kvdb.')}"
    except (ValueError, LookupError, TypeError, AttributeError):
        (logger or logging.getLogger(LOGGER)).warning("%s", line, extra=extra)
        return False
    if "traceback" in event:
        message = f"{message}\n{event['traceback']}"
    (logger or logging.getLogger(name)).log(level, "%s", message, extra=extra)
    return True
