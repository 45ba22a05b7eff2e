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

import json
import re
from base64 import b64decode
from binascii import b2a_base64
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from json.encoder import encode_basestring
from typing import Any, Final, TypeAlias, TypeVar

from attrs import frozen
from google.protobuf.descriptor import EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

M = TypeVar("M", bound=Message)

MAX_JSON_DEPTH: Final = 64
"""The limit on how deeply the messages in a JSON request may be nested."""

_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")
_NUMBER: Final = re.compile(r"-?[0-9]{1,20}")
_64_BIT_TYPES: Final = {FieldDescriptor.CPPTYPE_INT64, FieldDescriptor.CPPTYPE_UINT64}

Slice: TypeAlias = tuple[bytes, bytes, bool]
"""
A part of a message as JSON text: the quoted name of one field with its colon, the
field's value, and whether the field is repeated.  The value of a repeated field is some
of its elements, without brackets.
"""


@frozen(slots=True)
class _Field:
    """
    How one field of a protobuf message is converted from and to JSON.

    @ivar label: the field's name as JSON text, with a colon.
    @ivar encode: returns the JSON text of the field's value, or of one of its elements.
    @ivar group: the name of the field's `oneof`, if it belongs to one.
    """

    name: str
    label: bytes
    kind: FieldDescriptor
    is_repeated: bool
    group: str | None
    decode: Callable[[Any], Any] | None  # None: a message
    encode: Callable[[Any], bytes]


def message_of(kind: type[M], value: object) -> M:
    """
    Build a protobuf message of the class `kind` from parsed JSON.

    @raise ValueError: a field is invalid; the text names the field.
    """
    try:
        return kind(**_decode(kind.DESCRIPTOR, value, 0))
    except TypeError as error:
        raise ValueError(str(error)) from error


def text_of(message: Message) -> bytes:
    """Serialize a protobuf message as compact JSON in UTF-8."""
    fields = _by_number(message.DESCRIPTOR)
    parts = []
    for key, value in message.ListFields():
        field = fields[key.number]
        if field.is_repeated:
            elements = b",".join(map(field.encode, value))
            parts.append(b"%b[%b]" % (field.label, elements))
        else:
            parts.append(field.label + field.encode(value))
    return b"{%b}" % b",".join(parts)


def json_of(message: Message) -> dict[str, Any]:
    """Convert a protobuf message into the dictionary that its JSON text stands for."""
    found: dict[str, Any] = json.loads(text_of(message))
    return found


def slices_of(message: Message, most: int) -> Iterator[Slice]:
    """
    Serialize a protobuf message as JSON in slices.  Each has one field, and at most
    `most` elements if the field is repeated.
    """
    fields = _by_number(message.DESCRIPTOR)
    for key, value in message.ListFields():
        field = fields[key.number]
        if field.is_repeated:
            for start in range(0, len(value), most):
                elements = map(field.encode, value[start : start + most])
                yield field.label, b",".join(elements), True
        else:
            yield field.label, field.encode(value), False


def _record_text(record: Any) -> bytes:
    """
    Serialize a `KeyValue` as `text_of` does, in a third of the time.  Lists and watches
    consist of little else.
    """
    key, value, lease = record.key, record.value, record.lease
    create, mod, version = record.create_revision, record.mod_revision, record.version
    if not (key and create and mod and version):
        return text_of(record)  # such as the record of a deletion
    return (
        b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d"%b%b}'
    ) % (
        b2a_base64(key, newline=False),
        create,
        mod,
        version,
        value and b',"value":"%b"' % b2a_base64(value, newline=False),
        b',"lease":"%d"' % lease if lease else b"",
    )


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
            b'"%b":' % field.name.encode(),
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
) -> tuple[Callable[[Any], Any] | None, Callable[[Any], bytes]]:
    if field.message_type is not None:
        is_record = field.message_type.full_name == "mvccpb.KeyValue"
        return None, _record_text if is_record else text_of
    if field.enum_type is not None:
        return partial(_enum_of, field.enum_type), partial(_name_of, field.enum_type)
    if field.type == FieldDescriptor.TYPE_BYTES:
        return _bytes_of, _base64_of
    if field.type == FieldDescriptor.TYPE_STRING:
        return partial(_require_type, str, "a string"), _string_text
    if field.type == FieldDescriptor.TYPE_BOOL:
        return partial(_require_type, bool, "true or false"), _bool_text
    # protobuf's JSON mapping writes 64-bit integers as strings.
    form = b'"%d"' if field.cpp_type in _64_BIT_TYPES else b"%d"
    return _int_of, form.__mod__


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


def _base64_of(value: bytes) -> bytes:
    return b'"%b"' % b2a_base64(value, newline=False)


def _string_text(value: str) -> bytes:
    return encode_basestring(value).encode()


def _bool_text(value: bool) -> bytes:
    return b"true" if value else b"false"


def _enum_of(enum: EnumDescriptor, value: object) -> int:
    if isinstance(value, str):
        # protobuf's lookup fails with an internal error for a lone surrogate.
        found = enum.values_by_name.get(value) if value.isascii() else None
        if found is None:
            names = ", ".join(one.name for one in enum.values)
            raise ValueError(f"must be one of {names}, not {value[:40]!r}")
        return found.number
    return _int_of(value)


def _name_of(enum: EnumDescriptor, value: int) -> bytes:
    found = enum.values_by_number.get(value)
    return b"%d" % value if found is None else _string_text(found.name)
