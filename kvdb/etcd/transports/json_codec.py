"""
Messages as JSON, in the mapping of etcd's gateway.

Bytes are Base64, 64-bit numbers are strings, enums are names, and fields keep the names
of the .proto files; what has its default value is left out.  Input may also have plain
numbers, names in camel case (`rangeEnd`), Base64 that is URL-safe, unpadded or in
lines, and unknown fields, which are ignored.

Rules:

* text that is not Base64 is refused.  protobuf's own `json_format` decodes what it can
  of it, so that a client that forgot to encode its key would write another one;
* an unknown name of an enum is refused.  If it were ignored, as by etcd, the compare
  `"not_equal"` would have the default result, `EQUAL`;
* a field that is given in both of its spellings is refused.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from typing import Any, Final, TypeVar

from attrs import frozen
from google.protobuf.descriptor import EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

M = TypeVar("M", bound=Message)

MAX_JSON_DEPTH: Final = 64
"""The limit on how deeply the messages in a JSON request may be nested."""

_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")
_NUMBER: Final = re.compile(r"-?[0-9]{1,20}")
_64_BIT_TYPES: Final = {FieldDescriptor.CPPTYPE_INT64, FieldDescriptor.CPPTYPE_UINT64}


@frozen(slots=True)
class _Field:
    """
    How one field of a protobuf message is converted from and to JSON.

    @ivar group: the name of the field's `oneof`, if it belongs to one.
    """

    name: str
    kind: FieldDescriptor
    is_repeated: bool
    group: str | None
    decode: Callable[[Any], Any] | None  # None: a message
    encode: Callable[[Any], Any]


def message_of(kind: type[M], value: object) -> M:
    """
    Build a protobuf message of the class `kind` from parsed JSON.

    @raise ValueError: a field is invalid; the text names the field.
    """
    try:
        return kind(**_decode(kind.DESCRIPTOR, value, 0))
    except TypeError as error:
        raise ValueError(str(error)) from error


def json_of(message: Message) -> dict[str, Any]:
    """Convert a protobuf message into a dictionary that `json` can serialize."""
    fields = _by_number(message.DESCRIPTOR)
    found = {}
    for key, value in message.ListFields():
        field = fields[key.number]
        encode = field.encode
        found[field.name] = (
            [encode(one) for one in value] if field.is_repeated else encode(value)
        )
    return found


def slices_of(message: Message, most: int) -> Iterator[dict[str, Any]]:
    """
    Convert a protobuf message into a series of dictionaries for `json`.  Each has one
    field, and at most `most` elements if the field is repeated.
    """
    fields = _by_number(message.DESCRIPTOR)
    for key, value in message.ListFields():
        field = fields[key.number]
        encode = field.encode
        if field.is_repeated:
            for start in range(0, len(value), most):
                yield {field.name: [encode(one) for one in value[start : start + most]]}
        else:
            yield {field.name: encode(value)}


def _decode(message: Any, value: object, depth: int) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ValueError(f"{message.full_name} must be a JSON object")
    if depth > MAX_JSON_DEPTH:
        raise ValueError("the request is nested too deeply")
    fields = _by_name(message)
    found: dict[str, Any] = {}
    spellings: dict[str, str] = {}
    groups = set()
    for name, item in value.items():
        field = fields.get(name)
        # As in etcd, unknown fields are ignored, so that newer clients work.
        if field is None:
            continue
        if (first := spellings.setdefault(field.name, name)) != name:
            raise ValueError(f"{name} contradicts {first}: they are the same field")
        if item is None:
            continue
        if field.group in groups:
            raise ValueError(f"{name} contradicts another field of {message.full_name}")
        if field.group is not None:
            groups.add(field.group)
        decode = field.decode or partial(
            _decode, field.kind.message_type, depth=depth + 1
        )
        try:
            if not field.is_repeated:
                found[field.name] = decode(item)
            elif isinstance(item, list):
                found[field.name] = [decode(one) for one in item]
            else:
                raise ValueError("must be an array")
        except ValueError as error:
            if field.decode is None:
                raise
            raise ValueError(f"{name}: {error}") from None
    return found


@cache
def _fields(message: Any) -> tuple[_Field, ...]:
    return tuple(
        _Field(
            field.name,
            field,
            field.default_value == [],
            None if field.containing_oneof is None else field.containing_oneof.name,
            *_codec(field),
        )
        for field in message.fields
    )


@cache
def _by_name(message: Any) -> Mapping[str, _Field]:
    fields = _fields(message)
    return {field.kind.camelcase_name: field for field in fields} | {
        field.name: field for field in fields
    }


@cache
def _by_number(message: Any) -> Mapping[int, _Field]:
    return {field.kind.number: field for field in _fields(message)}


def _codec(
    field: FieldDescriptor,
) -> tuple[Callable[[Any], Any] | None, Callable[[Any], Any]]:
    if field.message_type is not None:
        return None, json_of
    if field.enum_type is not None:
        return partial(_enum_of, field.enum_type), partial(_name_of, field.enum_type)
    if field.type == FieldDescriptor.TYPE_BYTES:
        return _bytes_of, _base64_of
    if field.type == FieldDescriptor.TYPE_STRING:
        return partial(_require_type, str, "a string"), str
    if field.type == FieldDescriptor.TYPE_BOOL:
        return partial(_require_type, bool, "true or false"), bool
    # protobuf's JSON mapping writes 64-bit integers as strings.
    return _int_of, str if field.cpp_type in _64_BIT_TYPES else int


def _require_type(kind: type, name: str, value: object) -> Any:
    if not isinstance(value, kind):
        raise ValueError(f"must be {name}")
    return value


def _int_of(value: object) -> int:
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        return int(value)
    # From 2**53 on, a float may have been rounded to another integer.
    if isinstance(value, float) and value.is_integer() and abs(value) < 2**53:
        return int(value)
    if not isinstance(value, int) or isinstance(value, bool):
        raise ValueError("must be an integer")
    return value


def _bytes_of(value: object) -> bytes:
    try:
        text = (
            _require_type(str, "Base64", value).encode().translate(_URL_SAFE, b"\r\n")
        )
        padding = b"" if text.endswith(b"=") else b"=" * (-len(text) % 4)
        return b64decode(text + padding, validate=True)
    except ValueError:
        raise ValueError("must be Base64") from None


def _base64_of(value: bytes) -> str:
    return b64encode(value).decode()


def _enum_of(enum: EnumDescriptor, value: object) -> int:
    if isinstance(value, str):
        found = enum.values_by_name.get(value)
        if found is None:
            names = ", ".join(one.name for one in enum.values)
            raise ValueError(f"must be one of {names}, not {value[:40]!r}")
        return found.number
    return _int_of(value)


def _name_of(enum: EnumDescriptor, value: int) -> str | int:
    found = enum.values_by_number.get(value)
    return value if found is None else found.name
