"""
The text of usage errors.

Rule: an error repeats at most a short first word of an argument.  An argument in the
wrong place may be a secret, as in `put /key "$(cat key.pem)"`, and standard error often
goes to a log.  Only the name of a file, a key or a host is repeated whole, and only
where the parser has accepted it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final

import click

from kvdb.common.escaping import printable
from kvdb.common.saved_text import lookalike_hint
from kvdb.tools.cli.runtime.console import NAME

MAX_WORD_CHARACTERS: Final = 24
"""The longest word that a usage error repeats whole.  It exceeds any option's name."""

START_CHARACTERS: Final = 8
"""The number of characters that a usage error repeats of a longer word."""

_NAME: Final = re.compile(r"(?=.*[./])(?:[\w./~@:+,%=\[\]-]| (?=\w)){1,255}")
"""Matches what looks like a path or a URL, unlike a document or a command line."""

_EXTRA: Final = re.compile(r"(Got unexpected extra arguments?) \((.*)\)", re.DOTALL)
"""Matches Click's error for extra arguments, which has no class and no attributes."""


def first_word(text: str) -> str:
    """Return the part of `text` that an error may repeat, with dots for the rest."""
    word, *rest = text.split(maxsplit=1) or [text]
    if len(word) > MAX_WORD_CHARACTERS:
        return f"{word[:START_CHARACTERS]}..."
    return f"{word} ..." if rest else text


def without_values(text: str, arguments: Iterable[str], names: bool = False) -> str:
    """
    Shorten each of `arguments` in the message `text` to its first word.

    @param names: whether to shorten the names of files, keys and hosts too.
    """
    values = set()
    for argument in arguments:
        # Click splits an option at its first equals sign.
        parts = argument.split("=", 1) if argument.startswith("-") else []
        values |= {one.strip() for one in (argument, *parts)}
    for value in sorted(values, key=len, reverse=True):
        if names or not (_NAME.fullmatch(value) or os.path.lexists(value)):
            short = first_word(value)
            if short != value:
                for form in (value, repr(value)[1:-1], printable(value)):
                    text = text.replace(form, short)
    return text


def usage_text(error: click.ClickException, arguments: Iterable[str]) -> str:
    """Return the message for an invalid command line, which had `arguments`."""
    text = error.format_message().rstrip(".")
    hint = "" if "U+" in text else lookalike_hint(text)
    if extra := _EXTRA.fullmatch(text):
        text = f"{extra[1]} ({first_word(extra[2])})"
        hint = hint or "; put a value with spaces in quotes"
    else:
        parser_errors = click.NoSuchOption, click.NoSuchCommand, click.BadParameter
        text = without_values(text, arguments, names=isinstance(error, parser_errors))
    text += hint
    if isinstance(error, click.NoSuchOption):
        text += " If" if text.endswith("?") else ". If"
        text += " it is a value, put -- before it"
    context = getattr(error, "ctx", None)
    path = NAME if context is None else context.command_path
    see = " See" if text.endswith("?") else "; see"
    return f"{text}{see} {path} --help"
