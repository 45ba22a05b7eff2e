"""Parts of the progress displays on a terminal."""

from __future__ import annotations

from rich.progress import TextColumn

from kvdb.common.escaping import printable


def label_column(text: str) -> TextColumn:
    """A column that shows `text` literally, such as a file name."""
    # Even without markup, rich treats the text as a format string.
    literal = printable(text).replace("{", "{{").replace("}", "}}")
    return TextColumn(literal, markup=False)
