"""Recognizes the format of a file that is to be imported."""

from __future__ import annotations

import enum
import os
import re
from contextlib import suppress
from typing import Final

from kvdb.backup.file_format import BACKUP_MAGIC
from kvdb.common.json_fields import parse_json
from kvdb.common.saved_text import marked_encoding
from kvdb.transfer.formats.json_lines import EXPORT_FIELD, describes_key

DETECTION_BYTES: Final = 64 << 10
"""How many bytes at the start of a file are examined to recognize its format."""


class Format(enum.Enum):
    """A kind of source for `import`.  The values are those of `--format`."""

    JSON_LINES = "jsonl"
    JSON = "json"
    CONSUL = "consul"
    TOML = "toml"
    ENV = "env"
    DIRECTORY = "directory"
    BACKUP = "backup"
    ETCD = "etcd"

    @property
    def has_paths(self) -> bool:
        """Whether the format has names, which become keys that begin with a slash."""
        return self not in (Format.JSON_LINES, Format.BACKUP, Format.ETCD)


_EXTENSIONS: Final = {
    "jsonl": Format.JSON_LINES,
    "ndjson": Format.JSON_LINES,
    "toml": Format.TOML,
    "env": Format.ENV,
}


def detect_format(path: str, start: bytes) -> Format | None:
    """
    Return the format of the file `path`, which begins with `start`; None if neither its
    name nor its content shows it.
    """
    if start.startswith(BACKUP_MAGIC):
        return Format.BACKUP
    text = start.decode(marked_encoding(start) or "UTF-8", "replace")
    if re.search("[\0-\x08]", text[:16]) and not _is_unmarked_utf16(start):
        return Format.ETCD  # `open_source` also explains compressed and damaged files
    name = os.path.basename(path).lower()
    extension = name.rpartition(".")[2] if "." in name else ""
    if extension in _EXTENSIONS:
        return _EXTENSIONS[extension]
    text = text.lstrip("\ufeff").strip()
    if text.startswith("{"):
        is_lines = _is_json_lines(text, extension == "json")
        return Format.JSON_LINES if is_lines else Format.JSON
    if re.match(r"\[\s*[]{]", text):
        return Format.CONSUL
    if extension == "json":
        return Format.JSON
    if name.startswith(".env"):
        return Format.ENV
    return _by_statements(text)


def _is_unmarked_utf16(start: bytes) -> bool:
    return re.match(rb"(?:[\t-~]\0){2}|(?:\0[\t-~]){2}", start) is not None


def _is_json_lines(text: str, is_named_json: bool) -> bool:
    first, _, rest = text.partition("\n")
    with suppress(ValueError, RecursionError):
        fields = parse_json(first)
        if EXPORT_FIELD in fields:
            return True
        # `{"key": "a", "value": "b"}` alone is valid in both formats: the name decides.
        is_one_key = describes_key(fields) and not is_named_json
        return is_one_key or rest.lstrip().startswith("{")
    # The first line is invalid, is longer than `text`, or only begins an object.
    begins_key = re.match(r'\{ *"(key|key_base64|kvdb_export)" *:', first) is not None
    return begins_key and not is_named_json


def _by_statements(text: str) -> Format | None:
    """Tell TOML from .env by the custom of writing `NAME = VALUE` or `NAME=VALUE`."""
    lines = (line.strip() for line in text.splitlines())
    statements = [line for line in lines if line and not line.startswith("#")]
    if not statements:
        return None
    has_table = any(re.fullmatch(r"""\[+[\w.\-"' ]+]+""", one) for one in statements)
    if has_table or re.match(r"""[\w.\-"'/]+ += """, statements[0]):
        return Format.TOML
    return Format.ENV if re.match(r"(export +)?[\w.\-/]+=", statements[0]) else None
