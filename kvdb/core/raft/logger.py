"""
The logger interface of the Raft core.

The core is given its logger, so that tests can record its messages and a member can
forward them to its own log.

Each call passes a `%` template and its values separately, so that a message that is not
logged is never formatted.  Messages are for operators: they name members by their
decimal ids.  The pump logs each change of role, so during an election the core logs
only the member's vote at level `info`.
"""

from __future__ import annotations

from typing import Protocol


class RaftLogger(Protocol):
    """Receives the core's log messages.  Each call is one line: `text % values`."""

    def routine(self, text: str, *values: object) -> None:
        """Log a detail that may occur in every busy turn, and only tests record."""

    def debug(self, text: str, *values: object) -> None:
        """Log a detail, such as one step of an election."""

    def info(self, text: str, *values: object) -> None:
        """Log a vote, a handover, a log conflict, a snapshot or a new membership."""

    def warning(self, text: str, *values: object) -> None:
        """Log an event that should be rare, such as the loss of a majority."""

    def error(self, text: str, *values: object) -> None:
        """Log an event that should never happen."""


class SilentLogger:
    """A `RaftLogger` that discards all messages."""

    def debug(self, text: str, *values: object) -> None:
        """Discard a message."""

    routine = info = warning = error = debug
