"""Reads kvdb's docstrings, which are Markdown followed by fields such as `@param`."""

from __future__ import annotations

import inspect
import re
import textwrap
from typing import NamedTuple


class Field(NamedTuple):
    """A field such as `@param key: the key.`; the `name` of `@return` is empty."""

    kind: str
    name: str
    text: str


class Docstring(NamedTuple):
    """The paragraphs of a docstring, as Markdown, and its fields."""

    paragraphs: list[str]
    fields: list[Field]

    def texts(self, kind: str) -> dict[str, str]:
        """Return the text of each field of one kind, by the field's name."""
        return {field.name: field.text for field in self.fields if field.kind == kind}


def parse(docstring: str | None) -> Docstring:
    """
    Split a docstring into paragraphs and fields.  An indented block becomes a block of
    Python code, and text that follows a field after an empty line is a paragraph again.
    """
    parsed = Docstring([], [])
    is_code = False
    for block in re.split(
        r"\n\n+(?=\S)|(?<=::)\n\n", inspect.cleandoc(docstring or "")
    ):
        if is_code:
            parsed.paragraphs.append(f"```python\n{textwrap.dedent(block)}\n```")
        elif block.startswith("@"):
            for kind, name, text in re.findall(
                r"^@(\w+) ?([^:]*):(.*(?:\n .*)*)", block, re.MULTILINE
            ):
                parsed.fields.append(Field(kind, name, " ".join(text.split())))
        elif block.strip(":"):
            parsed.paragraphs.append(" ".join(block.replace("::", ":").split()))
        is_code = block.endswith("::")
    return parsed
