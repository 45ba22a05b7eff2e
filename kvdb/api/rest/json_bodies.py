"""
JSON in the bodies of requests, and records in those of responses.

Keys and values have the form of `kvdb.common.json_fields`.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping
from typing import Any

from kvdb.api.http.responses import Problem
from kvdb.api.rest.parsing import format_lease_id
from kvdb.common.json_fields import DuplicateName, encoded_field, parse_json, text_field
from kvdb.core.store.commands import Record


def bytes_field(fields: Mapping[str, Any], name: str) -> bytes | None:
    """
    Return the bytes in the JSON field `name` (as text) or `name_base64`; None if
    neither is present.

    @raise Problem: the field is invalid, or both are given.
    """
    text, encoded = fields.get(name), fields.get(f"{name}_base64")
    if encoded is None:
        if text is None:
            return None
        if isinstance(text, str):
            try:
                return text.encode()
            except UnicodeEncodeError:  # half of a surrogate pair
                pass
        raise Problem(
            400, f"{name} must be text", f"Send other bytes as {name}_base64."
        )
    if text is not None:
        raise Problem(400, f"{name} and {name}_base64 cannot be combined")
    try:
        return b64decode(encoded, validate=True)
    except (TypeError, ValueError):
        raise Problem(400, f"{name}_base64 is not valid Base64") from None


def record_fields(
    key: bytes,
    record: Record,
    keys_only: bool = False,
    seconds_left: float | None = None,
) -> dict[str, Any]:
    """
    Return the JSON fields of one key: name, value, revisions, version and lease.

    @param seconds_left: those of the key's lease; None if it has none, or it has ended.
    """
    fields: dict[str, Any] = text_field("key", key)
    if not keys_only:
        fields |= text_field("value", record.value)
    fields["create_revision"] = record.create_revision
    fields["mod_revision"] = record.mod_revision
    fields["version"] = record.version
    if record.lease:
        fields["lease"] = format_lease_id(record.lease)
    if seconds_left is not None:
        fields["seconds_left"] = seconds_left
    return fields


def encoded_record(
    key: bytes, record: Record, keys_only: bool, seconds_left: float | None = None
) -> bytes:
    """Return the `record_fields` of one key as JSON, faster than the encoder would."""
    lease = b""
    if record.lease:
        lease = b', "lease": "%b"' % format_lease_id(record.lease).encode()
        if seconds_left is not None:
            lease += b', "seconds_left": %a' % seconds_left
    return b'{%b%b, "create_revision": %d, "mod_revision": %d, "version": %d%b}' % (
        encoded_field(b"key", key),
        b"" if keys_only else b", " + encoded_field(b"value", record.value),
        record.create_revision,
        record.mod_revision,
        record.version,
        lease,
    )


def json_object(body: bytes) -> dict[str, Any]:
    """
    Parse a request's body as a JSON object.

    @raise Problem: the body is not a JSON object, or has a field name twice.
    """
    try:
        value = parse_json(body)
    except DuplicateName as error:
        raise Problem(400, str(error), "Merge the two, or remove one.") from None
    except (ValueError, RecursionError):
        value = None
    if not isinstance(value, dict):
        raise Problem(400, "the body is not a JSON object")
    return value
