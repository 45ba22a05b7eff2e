"""
Exit statuses, and the formats of messages, tables, sizes and times.

Rules:

* results go to standard output, everything else to standard error;
* control characters are escaped, and a message is one line.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final, TextIO

from kvdb.common.escaping import printable

NAME: Final = "kvdbctl"

# The exit statuses.  Their docstrings become a table in docs/reference/kvdbctl.md.
DONE: Final = 0
"""The command succeeded."""
FAILED: Final = 1
"""
A key, lease, member, user or role does not exist, a lease or lock was lost, a check
failed, a wait ran out, or you declined a confirmation.
"""
USAGE: Final = 2
"""
The command line is invalid, an input cannot be read, or a file cannot be written.  The
command changed nothing.
"""
CONFLICT: Final = 3
"""The condition of a write does not hold, so that write changed nothing."""
REFUSED: Final = 4
"""
The cluster refused a request, for example because it is invalid or its revision was
compacted.  That request changed nothing.
"""
NOT_ALLOWED: Final = 5
"""
The credentials are missing or wrong, or the user lacks a permission.  The request
changed nothing.
"""
UNAVAILABLE: Final = 6
"""No member that could serve the request responded in time.  It changed nothing."""
UNKNOWN: Final = 7
"""
The outcome of a write is unknown.  The message shows the `--idempotency-key` with which
you can retry safely.
"""
UNEXPECTED: Final = 8
"""The response did not come from kvdb."""
NOT_WRITTEN: Final = 9
"""
The cluster has completed the request, but the output cannot be written, for example
because the disk is full.
"""
BUSY: Final = 75
"""`lock --wait` did not get the lock in time, and has not run its command."""
HUNG_UP: Final = 129
"""The command was ended by SIGHUP, as when its terminal is closed."""
INTERRUPTED: Final = 130
"""The command was interrupted with Ctrl-C."""
QUIT: Final = 131
"""The command was ended by SIGQUIT."""
PIPE_CLOSED: Final = 141
"""The program that was reading the output closed the pipe."""
TERMINATED: Final = 143
"""The command was terminated with SIGTERM."""


def note(errors: TextIO, text: str, as_json: bool = False, **more: object) -> None:
    """
    Write a message as one line to the stream `errors`, ignoring failures to write.

    @param more: further fields of the JSON object that is written with `as_json`.
    """
    line = note_json(text, **more) if as_json else f"{NAME}: {printable(text)}"
    try:
        errors.write(f"{line}\n")
        errors.flush()
    except OSError:
        pass  # there is nowhere else to report it


def note_json(text: str, **more: object) -> str:
    """
    Format a message that is not an error as the JSON object that `--json` prints.

    @param more: further fields.
    """
    return json.dumps({"note": text, **more})


def error_json(text: str, status: int, **more: str) -> str:
    """
    Format an error as the JSON object that `--json` prints.

    @param status: the exit status.
    @param more: further fields; empty ones are left out.
    """
    found = {name: value for name, value in more.items() if value}
    return json.dumps({"error": text, **found, "exit_status": status})


def table(
    heads: Sequence[str],
    rows: Iterable[Sequence[object]],
    right: Sequence[str] = (),
    spare: Sequence[str] = (),
    width: int | None = None,
) -> list[str]:
    """
    The lines of a table; None is shown as `-`.

    @param right: the heads of right-aligned columns.
    @param spare: the heads of columns that are left out, the first one first, as long
        as the table is wider than `width`.
    """
    cells = [list(heads)]
    cells += [
        ["-" if cell is None else printable(str(cell)) for cell in row] for row in rows
    ]
    widths = [max(len(row[i]) for row in cells) for i in range(len(heads))]
    shown = dict.fromkeys(range(len(heads)))
    for head in spare:
        if width is None or sum(widths[i] + 2 for i in shown) - 2 <= width:
            break
        del shown[heads.index(head)]
    lines = []
    for row in cells:
        aligned = [
            row[i].rjust(widths[i]) if heads[i] in right else row[i].ljust(widths[i])
            for i in shown
        ]
        lines.append("  ".join(aligned).rstrip())
    return lines


def size_text(count: int | None) -> str | None:
    """Format a number of bytes with a binary unit such as MiB.  None stays None."""
    if count is None:
        return None
    amount, unit = float(count), "B"
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if amount < 1024 or unit == "TiB":
            break
        amount /= 1024
    return f"{amount:.0f} B" if unit == "B" else f"{amount:.1f} {unit}"


def utc(time_ms: int) -> str:
    """Format a time in milliseconds since 1970 as UTC in ISO 8601."""
    try:
        return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat("T", "seconds")
    except (OSError, OverflowError, ValueError):
        return f"{time_ms} ms"
