"""
The syntax of `kvdbctl shell`: encodings, line ends, comments and continued lines.

Rules:

* words are quoted as in a POSIX shell, but a quote ends on the line where it begins;
* a line that begins with `#` is a comment.  After a command, a comment begins with `#`
  and a space, so that `put /color #ff0000` stores that value;
* a script is read line by line, so another program can feed it through a pipe;
* a command that is incomplete is never run.
"""

from __future__ import annotations

import io
import json
import re
import shlex
import sys
from collections.abc import Callable
from typing import Final

from kvdb.common.saved_text import lookalike_hint
from kvdb.tools.cli.runtime.usage import first_word

MAX_COMMAND_CHARACTERS: Final = 64 << 20
"""The maximum length of a command in `kvdbctl shell`, including its continued lines."""

_COMMENT: Final = re.compile(r"#[ \t]+\S")
_TYPOGRAPHIC_QUOTES: Final = "\u2018\u2019\u201a\u201c\u201d\u201e"

ReadLine = Callable[[bool], str | None]
"""
The type of a function that returns the shell's next input line without its line end, or
None at the end of the input.  Its argument is whether the line continues a command.
"""


class InvalidCommand(Exception):
    """A command cannot be split into words; the next one can still be read."""


class UnreadableScript(Exception):
    """The rest of the script that `kvdbctl shell` is running cannot be read."""


def script_reader(stream: io.BufferedReader) -> ReadLine:
    """Read the lines of a script, which end with LF, CR LF or CR."""
    encoding: str = json.detect_encoding(stream.peek(4))
    errors = "strict"
    if encoding.startswith("utf-8"):  # bytes are passed on as they are, like arguments
        encoding, errors = sys.getfilesystemencoding(), "surrogateescape"
    text = io.TextIOWrapper(stream, encoding, errors)

    def read_line(is_continued: bool) -> str | None:
        try:
            line = text.readline(MAX_COMMAND_CHARACTERS + 2)
        except UnicodeError:
            raise UnreadableScript(
                f"the script is not valid {encoding.upper()}: save it as UTF-8"
            ) from None
        if "\0" in line:
            raise UnreadableScript("the script has a NUL byte: save it as UTF-8 text")
        return line.removesuffix("\n") if line else None

    return read_line


def read_command(read_line: ReadLine) -> list[str] | None:
    """
    Read the words of the next command.

    @return: no words for an empty line or a comment; None at the end of the input.
    @raise InvalidCommand: the command has a missing or typographic quote, or is
        incomplete.
    @raise UnreadableScript: the input is too long, or is not text.
    """
    command = _Command()
    length = 0
    is_continued = False
    while (line := read_line(is_continued)) is not None:
        length += len(line)
        if length > MAX_COMMAND_CHARACTERS:
            raise UnreadableScript(
                f"a command has more than {MAX_COMMAND_CHARACTERS} characters"
            )
        # Scripts that were concatenated have a byte order mark each.
        is_continued = command.add(line.lstrip("\ufeff"))
        if not is_continued:
            return command.words()
    if is_continued:
        raise InvalidCommand("the last line ends with a backslash, but nothing follows")
    return None


class _Command:
    """Collects the lines of one command, without comments and continuations."""

    def __init__(self) -> None:
        self._parts: list[str] = []
        self._quote = ""
        self._is_empty = True
        self._in_word = False
        self._typographic = ""

    def add(self, line: str) -> bool:
        """Add a line, and return whether the next one continues it."""
        characters = enumerate(line)
        for at, character in characters:
            if character == "\\" and self._quote != "'":
                if next(characters, None) is None:
                    self._parts.append(line[:at])
                    return True
            elif self._quote:
                if character == self._quote:
                    self._quote = ""
            elif character in " \t":
                self._in_word = False
                continue
            elif character in "'\"":
                self._quote = character
            elif not self._in_word:
                if character == "#" and (self._is_empty or _COMMENT.match(line, at)):
                    self._parts.append(line[:at])
                    return False
                if character in _TYPOGRAPHIC_QUOTES:
                    self._typographic = character
            self._is_empty, self._in_word = False, True
        self._parts.append(line)
        return False

    def words(self) -> list[str]:
        """
        Split the collected command into words, by the quoting rules of a POSIX shell.

        @raise InvalidCommand: a quote is missing or typographic.
        """
        text = "".join(self._parts)
        if self._typographic:
            raise InvalidCommand(
                f"not run: {first_word(text)}{lookalike_hint(self._typographic)}, or"
                " put the word in quotes to keep it"
            )
        if self._quote:
            raise InvalidCommand(f"a quote is missing: {first_word(text)}")
        return shlex.split(text)
