"""
Recognizes the format of a file that is to be imported.

Rule: a file that only resembles a format, and would give wrong keys in it, has none.
"""

from __future__ import annotations

import enum
import json
import os
import re
from contextlib import suppress
from typing import Final

from kvdb.common.json_fields import parse_json
from kvdb.core.backup.encryption import AGE_MAGIC
from kvdb.core.backup.file_format import BACKUP_MAGIC
from kvdb.core.backup.names import parse_name
from kvdb.tools.transfer.formats.json_lines import EXPORT_FIELD, describes_key

DETECTION_BYTES: Final = 64 << 10
"""How many bytes at the start of a file are examined to recognize its format."""

_BOLT_MAGIC: Final = b"\xed\xda\x0c\xed"


class Format(enum.Enum):
    """A kind of source for `import`.  The values are those of `--format`."""

    JSON_LINES = "jsonl"
    JSON = "json"
    CONSUL = "consul"
    TOML = "toml"
    YAML = "yaml"
    ENV = "env"
    DIRECTORY = "directory"
    BACKUP = "backup"
    ETCD = "etcd"
    ETCDCTL = "etcdctl"

    @property
    def has_paths(self) -> bool:
        """Whether the format has names, which become keys that begin with a slash."""
        return self not in (
            Format.JSON_LINES,
            Format.BACKUP,
            Format.ETCD,
            Format.ETCDCTL,
        )


_EXTENSIONS: Final = {
    "jsonl": Format.JSON_LINES,
    "ndjson": Format.JSON_LINES,
    "toml": Format.TOML,
    "yaml": Format.YAML,
    "yml": Format.YAML,
    "env": Format.ENV,
}

_EXPORT: Final = re.compile(rf'\{{ *"{EXPORT_FIELD}" *:')
_ETCDCTL_DUMP: Final = re.compile(
    r'\{\s*(?:"(?:count|more)"\s*:[^,]*+,\s*)*+'
    r'(?:"header"\s*:\s*\{[^{}]*"(?:cluster_id|member_id|raft_term)"'
    r'|(?:"header"\s*:\s*\{[^{}]*+\}\s*,\s*)?"kvs"\s*:\s*\[\s*\{[^{}]*"key")'
)
_OTHER_DUMP: Final = re.compile(
    r'\{\s*"action"\s*:\s*"get"\s*,\s*"node"'
    r'|\{[^{]*"keys"\s*:\s*\[\s*\{[^{}]*"mod_revision"'
)
"""Matches a listing of etcd's v2 API, or of kvdb's HTTP API."""

_PROPERTY: Final = re.compile(
    r"""[\w-]+\.[\w.-]*=.*(?:\\|\s#)|[\w.-]+=(?!['"]).*\\(?:u[0-9A-Fa-f]{4}|[:=]|$)"""
)
"""Matches a line of Java's properties that would mean another value in .env."""


def detect_format(path: str, start: bytes) -> Format | None:
    """
    Return the format of the file `path`, which begins with `start`; None if neither its
    name nor its content shows it.
    """
    if start.startswith((BACKUP_MAGIC, AGE_MAGIC)):
        return Format.BACKUP
    text = start.decode(json.detect_encoding(start), "replace")
    if re.search("[\0-\x08]", text[:16]):
        return Format.ETCD  # `open_source` also explains compressed and damaged files
    name = os.path.basename(path).lower()
    extension = name.rpartition(".")[2] if "." in name else ""
    text = text.lstrip("\ufeff").strip()
    if _EXPORT.match(text):
        return Format.JSON_LINES
    if _ETCDCTL_DUMP.match(text):
        return Format.ETCDCTL
    if _OTHER_DUMP.match(text):
        return None
    if extension in _EXTENSIONS:
        return _EXTENSIONS[extension]
    if text.startswith("{"):
        is_lines = _is_json_lines(text, extension == "json")
        return Format.JSON_LINES if is_lines else Format.JSON
    if re.match(r"\[\s*[]{]", text):
        # Without Consul's flags, nothing says that a value such as "test" is Base64.
        is_consul = re.search(r'\A\[\s*]|"[Ff]lags"\s*:\s*\d', text)
        return Format.CONSUL if is_consul else None
    if extension == "json":
        return Format.JSON
    if name.startswith(".env"):
        return Format.ENV
    return None if extension in ("properties", "ini") else _by_statements(text)


def is_backup(path: str, start: bytes) -> bool:
    """Whether `path`, which begins with `start`, is kvdb's or etcd's backup."""
    if start.startswith(b"age-encryption.org/"):
        # A file with any other name may be a secret to store.
        is_continuous = parse_name("/".join(path.split("/")[-2:])) is not None
        return is_continuous or path.lower().endswith((".backup", ".backup.age"))
    return start.startswith((BACKUP_MAGIC, AGE_MAGIC)) or start[16:20] == _BOLT_MAGIC


def may_be_large(kind: Format | None, start: bytes) -> bool:
    """Whether a file of `kind` that begins with `start` can be valid at any size."""
    if kind in (Format.BACKUP, Format.ETCD):
        # Any binary file is taken for etcd's, whose first page may be damaged.
        return start.startswith((BACKUP_MAGIC, AGE_MAGIC)) or _BOLT_MAGIC in start
    return kind is Format.JSON_LINES


def unknown_format_hint(start: bytes) -> str:
    """Say how to import a file that begins with `start`, and has no known format."""
    text = start.decode(json.detect_encoding(start), "replace")
    if re.match(r"\s*\[\s*\{", text):
        return (
            "If the values in this array are Base64, use --format consul.  If they are"
            " text, convert it to JSON Lines with jq -c '.[]'."
        )
    known = ", ".join(one.value for one in Format)
    return f"If it follows the rules of one of these, name that with --format: {known}."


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
    """Tell YAML, TOML and .env apart by `NAME: VALUE`, `NAME = VALUE`, `NAME=VALUE`."""
    lines = (line.strip() for line in text.splitlines())
    statements = [line for line in lines if line and not line.startswith("#")]
    if not statements:
        return None
    if re.match(r"""(---|%YAML|[\w.\-"'/]+:)(\s|$)""", statements[0]):
        return Format.YAML
    has_table = any(re.fullmatch(r"""\[+[\w.\-"' ]+]+""", one) for one in statements)
    if has_table or re.match(r"""[\w.\-"'/]+ += """, statements[0]):
        return Format.TOML
    if any(map(_PROPERTY.match, statements)):
        return None
    return Format.ENV if re.match(r"(export +)?[\w.\-/]+=", statements[0]) else None
