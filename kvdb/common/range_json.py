"""
The JSON form of a range of keys, in responses and in the audit log.

It is not part of `kvdb.common.key_range`, because the code that applies entries imports
that module and must not depend on `json`.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvdb.common.json_fields import text_field
from kvdb.common.key_range import KeyRange, with_prefix


def range_fields(keys: KeyRange) -> Mapping[str, str | None]:
    """
    Describe a range of keys in JSON, as a `key`, a `prefix`, or `start` and `end`.
    """
    if keys.is_one_key:
        return text_field("key", keys.low)
    if keys == with_prefix(keys.low):
        return text_field("prefix", keys.low)
    end = {"end": None} if keys.high is None else text_field("end", keys.high)
    return {**text_field("start", keys.low), **end}
