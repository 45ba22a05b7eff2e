"""Reads the keys in a .env file, without expanding variables."""

from __future__ import annotations

import io
from collections.abc import Iterator

from kvdb.common.saved_text import lookalike_hint
from kvdb.transfer.formats.entries import InvalidInput, Located, child_key, text_entry


def read_env(text: str) -> Iterator[Located]:
    """Yield the key `/NAME` for each `NAME=VALUE`."""
    # Unlike `dotenv_values`, the parser reports invalid lines and repeated names.
    from dotenv.parser import parse_stream

    for binding in parse_stream(io.StringIO(text)):
        written = binding.original.string
        # The parser counts the blank lines before a statement as a part of it.
        blank = written[: len(written) - len(written.lstrip())]
        line = binding.original.line + blank.count("\n")
        if binding.key is not None and binding.value is not None:
            yield text_entry(line, child_key("", binding.key), binding.value)
        elif binding.error or binding.key is not None:
            raise InvalidInput(
                f"line {line}: write NAME=VALUE, and close every quote"
                + lookalike_hint(written)
            )
