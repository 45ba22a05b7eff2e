"""
The output of a command of the interaction language: its own text, and the core's log
lines, in order.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from attrs import define, field

from tests.core.raft.casefile import CommandFailed
from tests.core.raft.descriptions import INDENT, describe_list

LEVELS: Final = ("DEBUG", "INFO", "WARN", "ERROR", "FATAL", "NONE")


@define
class Transcript:
    """
    The output of the current command, and the logger of the core.

    @ivar level: an index of `LEVELS`; log lines below it are omitted, and at the
        highest level all output.
    """

    level: int = 0
    _text: list[str] = field(factory=list)

    @property
    def quiet(self) -> bool:
        """Whether all output is omitted."""
        return LEVELS[self.level] == "NONE"

    def set_level(self, name: str) -> None:
        """Set the level by `name`, ignoring case."""
        if name.upper() not in LEVELS:
            raise CommandFailed(f"choose a log level from {describe_list(LEVELS)}")
        self.level = LEVELS.index(name.upper())

    def write(self, text: str) -> None:
        """Add `text`, with its newlines."""
        if not self.quiet:
            self._text.append(text)

    def take(self) -> str:
        """Return and clear the output."""
        text = "".join(self._text)
        self._text = []
        return text

    @contextmanager
    def indented(self) -> Iterator[None]:
        """Indent the output of this block."""
        outer, self._text = self._text, []
        try:
            yield
        finally:
            inner = self.take()
            self._text = outer
            if inner:
                lines = inner.removesuffix("\n").split("\n")
                self._text.append("".join(f"{INDENT}{line}\n" for line in lines))

    def _log(self, level: str, text: str, values: tuple[object, ...]) -> None:
        line = text % values  # at every level, so that a wrong template fails
        if self.level <= LEVELS.index(level):
            self.write(f"{level} {line}\n")

    def debug(self, text: str, *values: object) -> None:
        """Log a detail."""
        self._log("DEBUG", text, values)

    def info(self, text: str, *values: object) -> None:
        """Log an event."""
        self._log("INFO", text, values)

    routine = info

    def warning(self, text: str, *values: object) -> None:
        """Log an unusual event."""
        self._log("WARN", text, values)

    def error(self, text: str, *values: object) -> None:
        """Log an error."""
        self._log("ERROR", text, values)
