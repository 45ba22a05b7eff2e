"""
The options that should be equal on all members, as members report them to each other.

Rule: a report has only a checksum of each value, and no value that is listed here is a
secret.  Paths may differ between machines, so only whether a file is given counts.

`--sync-interval`, `--access-file`, `--backup-url` and `--backup-recipient` are not
listed, because they have their own fields in the reports, and their own warnings.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Any, Final

_FILES: Final = (
    "audit-log",
    "cert-file",
    "initial-accounts",
    "peer-cert-file",
    "trusted-ca-file",
)

_VALUES: Final = (
    "allowed-origins",
    "backup-full-interval",
    "backup-retention",
    "cipher-suites",
    "client-cert-auth",
    "election-ticks",
    "etcd-version",
    "heartbeat-ticks",
    "history",
    "history-bytes",
    "max-key-bytes",
    "max-request-bytes",
    "max-txn-ops",
    "max-value-bytes",
    "rejoin",
    "tick",
    "tls-min-version",
    "token-ttl",
)


def option_checksums(options: Mapping[str, Any]) -> tuple[tuple[str, int], ...]:
    """Return the name and a CRC-32 of each of the parsed `options` that is compared."""
    texts = {name: _text_of(bool(options[name])) for name in _FILES}
    texts |= {name: _text_of(options[name]) for name in _VALUES}
    return tuple((name, zlib.crc32(texts[name].encode())) for name in sorted(texts))


def _text_of(value: object) -> str:
    """
    Return one text for all ways to write a value.  Members of different releases
    compare these texts, so they must not change.
    """
    if isinstance(value, list | tuple):
        return ",".join(sorted(set(map(str, value))))
    return "1" if value is True else str(value or "")
