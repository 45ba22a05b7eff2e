"""
Problems in a data directory: what is wrong, where, and what to do.

An error prevents the member from starting, or means that its data is wrong.  A warning
is repaired by the next start, or needs no repair.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field, frozen

MAX_FINDINGS: Final = 100
"""The most errors and warnings that `kvdbctl fsck` lists; the rest are only counted."""

REPLACE: Final = (
    "check the disk; if the other members are healthy, replace this one"
    " (kvdbctl member replace ID); otherwise restore a backup, or rescue what can be"
    " read (kvdbctl recover)"
)

LATER: Final = "a later release wrote it: start that release"

START: Final = "start the node, which creates it"


@frozen(slots=True)
class Finding:
    """
    An error or a warning about a data directory, with its location and its remedy.

    @ivar offset: the position in the file, in bytes; None for the whole file.
    """

    is_error: bool
    path: str
    offset: int | None
    what: str
    remedy: str

    def text(self) -> str:
        """
        Format the finding as one line: severity, file, offset, problem and remedy.
        """
        kind = "error" if self.is_error else "warning"
        at = "" if self.offset is None else f", offset {self.offset}"
        return f"{kind}: {self.path}{at}: {self.what}. What to do: {self.remedy}"


@define(slots=True, eq=False)
class Findings:
    """
    The errors and warnings that a check of a data directory has found.

    @ivar found: the first `MAX_FINDINGS` findings.
    @ivar more: the number of further findings.
    @ivar errors: the number of errors, including further ones.
    """

    found: list[Finding] = field(factory=list)
    more: int = 0
    errors: int = 0

    def error(
        self, path: str, offset: int | None, what: str, remedy: str = REPLACE
    ) -> None:
        """
        Add an error: a problem that keeps the member from starting, or means that its
        data is wrong.
        """
        self._add(Finding(True, path, offset, what, remedy))

    def warning(self, path: str, offset: int | None, what: str, remedy: str) -> None:
        """
        Add a warning: a problem that the next start repairs, or that needs no repair.
        """
        self._add(Finding(False, path, offset, what, remedy))

    def knows(self, path: str, offset: int | None) -> bool:
        """Whether a finding at `offset` in the file `path` is already listed."""
        return any((one.path, one.offset) == (path, offset) for one in self.found)

    def _add(self, finding: Finding) -> None:
        if finding.offset is not None and self.knows(finding.path, finding.offset):
            return
        self.errors += finding.is_error
        if len(self.found) < MAX_FINDINGS:
            self.found.append(finding)
        else:
            self.more += 1
