"""
The lines of the audit log: one JSON object for each recorded request.

Lines are pure ASCII, so no key or name can begin a new line or control a terminal.
They are assembled from strings, because `json.dumps` of a whole record would take
several times as long, and every write pays for it.
"""

from __future__ import annotations

import json
import time
from base64 import b64encode
from collections.abc import Callable
from json.encoder import encode_basestring_ascii as quote
from typing import Final

from kvdb.api.activity.action import Action, Keys
from kvdb.common.key_range import KeyRange
from kvdb.common.range_json import range_fields

MAX_AUDIT_KEY_BYTES: Final = 1024
"""The length at which a key is cut in the audit log."""

MAX_AUDIT_KEYS_BYTES: Final = 32 << 10
"""The space for keys in one line of the audit log; further keys are only counted."""

MAX_AUDIT_NAME: Final = 256
"""The number of characters at which a name or URL is cut in the audit log."""

_compact: Final = json.JSONEncoder(separators=(",", ":")).encode


class AuditLog:
    """
    Formats requests as lines of the audit log.

    @param write: takes one line; it must neither block nor raise.
    @param time_of_day: returns the seconds since 1970.
    """

    def __init__(
        self, write: Callable[[str], None], time_of_day: Callable[[], float]
    ) -> None:
        self._write = write
        self._time_of_day = time_of_day
        self._second = -1
        self._second_text = ""

    def record(self, action: Action) -> None:
        """Write the line for a finished request."""
        now = self._time_of_day()
        second = int(now)
        if second != self._second:
            self._second, self._second_text = second, _format_second(second)
        user, revision, status = action.user, action.revision, action.status
        more = ',"hung_up":true' if action.has_hung_up else ""
        for name, value in action.details.items():
            shown = value[:MAX_AUDIT_NAME] if isinstance(value, str) else value
            more += f',"{name}":{_compact(shown)}'
        if isinstance(status, str):
            status = quote(status)
        self._write(
            f'{{"time":"{self._second_text}.{int((now - second) * 1000):03}Z"'
            f',"user":{"null" if user is None else quote(user[:MAX_AUDIT_NAME])}'
            f',"address":{quote(action.address)},"api":"{action.api}"'
            f',"operation":"{action.operation.name}",{_keys_fields(action.keys)}'
            f',"revision":{"null" if revision is None else revision}'
            f',"outcome":"{action.result!s}"'
            f',"status":{"null" if status is None else status}{more}}}\n'
        )


def lost_lines_record(now: float, count: int) -> str:
    """Return the line that stands in the audit log for `count` lines that were lost."""
    stamp = f"{_format_second(int(now))}.{int(now % 1 * 1000):03}Z"
    return _compact({"time": stamp, "operation": "audit.lost", "lines": count}) + "\n"


def _format_second(second: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))


def _keys_fields(keys: Keys) -> str:
    """Return the field `keys`, and `keys_omitted` if not all of them fit."""
    if len(keys) == 1:
        return f'"keys":[{_key_object(keys[0])}]'
    parts: list[str] = []
    size = 0
    for key in keys:
        part = _key_object(key)
        size += len(part) + 1
        if size > MAX_AUDIT_KEYS_BYTES:
            return f'"keys":[{",".join(parts)}],"keys_omitted":{len(keys) - len(parts)}'
        parts.append(part)
    return f'"keys":[{",".join(parts)}]'


def _key_object(key: bytes | KeyRange) -> str:
    if isinstance(key, KeyRange):
        return _key_object(key.low) if key.is_one_key else _range_object(key)
    cut = ""
    if len(key) > MAX_AUDIT_KEY_BYTES:
        key, cut = key[:MAX_AUDIT_KEY_BYTES], ',"truncated":true'
    try:
        return f'{{"key":{quote(key.decode())}{cut}}}'
    except UnicodeDecodeError:
        return f'{{"key_base64":"{b64encode(key).decode()}"{cut}}}'


def _range_object(keys: KeyRange) -> str:
    most = MAX_AUDIT_KEY_BYTES
    short = KeyRange(keys.low[:most], keys.high and keys.high[:most])
    fields = range_fields(short)
    return _compact(fields if short == keys else {**fields, "truncated": True})
