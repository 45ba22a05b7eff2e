"""
Text and paths as people, editors and shells write them.

Rules: what has one meaning is accepted, anything else is named with its line; no
message quotes a file, which may hold secrets; a path that exists as it is written is
never replaced by another.
"""

from __future__ import annotations

import codecs
import os
import re
from typing import Final

MAX_SECRET_FILE_BYTES: Final = 64 << 10
"""The largest file with a password or token."""

_MARKS: Final = (
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "UTF-32"),  # begins like UTF-16's
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "UTF-16"),
)

_LOOKALIKES: Final = (
    ("[\u2018-\u201f\xab\xbb]", 'a typographic quote: type " instead'),
    ("[\u2010-\u2015\u2212]", "a typographic dash: type - or -- instead"),
    ("[\xa0\u2000-\u200a\u202f\u3000]", "a special space: type a plain one"),
    ("[\xad\u200b-\u200f\u2060\ufeff]", "invisible: delete it"),
)

_QUOTES: Final = ('""', "''", "\u201c\u201d", "\u2018\u2019", "\u201e\u201c")


def marked_encoding(data: bytes) -> str | None:
    """UTF-16 or UTF-32, if the data begins with that byte order mark."""
    return next((name for marks, name in _MARKS if data.startswith(marks)), None)


def read_secret_file(path: str) -> str:
    """
    Read a password or token, without the line ends around it.  The file may be a pipe.

    @raise OSError: it cannot be read.
    @raise ValueError: it is too large, or is not text.
    """
    with open(path, "rb") as file:
        data = file.read(MAX_SECRET_FILE_BYTES + 1)
    if len(data) > MAX_SECRET_FILE_BYTES:
        raise ValueError(
            f"it has more than {MAX_SECRET_FILE_BYTES} bytes, the limit for a password"
            " or token"
        )
    return decode_text(data).strip("\n")


def decode_text(data: bytes) -> str:
    """
    The text of a file in UTF-8, or with a byte order mark; its lines end with LF.

    @raise ValueError: it has another encoding; the message begins with `line N:`.
    """
    name = marked_encoding(data) or "UTF-8"
    try:
        text = data.decode(name)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line}: is not {name}: save it as UTF-8") from None
    if "\0" in text[:2]:  # UTF-16 without its mark
        raise ValueError("line 1: is not UTF-8: save it as UTF-8")
    # A substitution holds the GIL for milliseconds per megabyte; `in` is far quicker.
    if "\r" in text:
        text = re.sub("\r\r\n|\r\n?", "\n", text)
    text = text.removeprefix("\ufeff")
    if "\ufeff" in text:  # files that were joined have a mark each
        text = re.sub("(?m)^\ufeff+", "", text)
    return text


def lookalike_hint(text: str) -> str:
    """The end of a message about invalid text, if a word processor has changed it."""
    for pattern, what in _LOOKALIKES:
        if found := re.search(pattern, text):
            return f"; U+{ord(found[0]):04X} is {what}"
    return ""


def syntax_hint(text: str, error: Exception) -> str:
    """The end of a message about invalid TOML or JSON: the likely cause, if any."""
    lines = text.rstrip().split("\n")
    place = re.search(r"line (\d+),? column", str(error))
    line = lines[min(int(place[1]), len(lines)) - 1 if place else -1]
    if hint := lookalike_hint(line.partition("#")[0]):
        return hint
    if line.lstrip().startswith("```"):
        return "; delete the lines with ```"
    if line.lstrip().startswith(("//", "/*", ";")):
        return "; comments begin with # in TOML, and JSON has none"
    if text.lstrip().startswith("{") and re.search(r",\s*[]}]", text):
        return "; JSON allows no comma before ] or }"
    if re.match(r"\s*[\w-]+\s*:", line) and not text.lstrip().startswith("{"):
        return "; write NAME = VALUE"
    if re.search(r"=\s*(True|False|TRUE|FALSE|yes|no|on|off)\s*$", line):
        return "; write true or false"
    if re.match(r"\s*[\w-]+\s*=[\s[]*(?!true|false)[\d. ]{0,20}[A-Za-z/~$*.]", line):
        return '; text and numbers with a unit require quotes: "1GiB"'
    return ""


def plain_pem(data: bytes) -> bytes:
    """A PEM file without indentation and empty lines; other data as it is."""
    try:
        text = decode_text(data)
    except ValueError:
        return data
    if "Proc-Type:" in text:  # an empty line ends such headers (RFC 1421)
        return text.encode()
    lines = text.replace("-----BEGIN", "\n-----BEGIN").split("\n")
    return "".join(f"{line.strip()}\n" for line in lines if line.strip()).encode()


def pem_hint(data: bytes) -> str:
    """The end of a message about a file that is not PEM: the likely cause, if any."""
    if data.startswith((b"\x30\x81", b"\x30\x82")):
        return "; it seems to be DER or PKCS #12: convert it with openssl"
    try:
        return lookalike_hint(decode_text(data))
    except ValueError as error:
        return f"; {error}"


def unquoted(text: str) -> str:
    """A value without the spaces and quotes around it, as `--env-file` leaves them."""
    text = text.strip()
    return text[1:-1] if len(text) > 1 and text[0] + text[-1] in _QUOTES else text


def meant_path(text: str) -> str:
    """A path as a shell would pass it on: without quotes, `~` and `$HOME`."""
    return os.path.expanduser(re.sub(r"^\$(HOME|\{HOME\})(?=/|$)", "~", unquoted(text)))


def typed_path(text: str) -> str:
    """`meant_path`, unless something may exist under the name as it is written."""
    try:
        os.lstat(text)
    except FileNotFoundError:
        return meant_path(text)
    except (OSError, ValueError):
        pass  # reported when it is opened
    return text
