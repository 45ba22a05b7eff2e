"""Functions that build the objects of OpenAPI and JSON Schema as plain dictionaries."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from attrs import frozen

Json = dict[str, Any]

JSON_MEDIA_TYPE: Final = "application/json"

_BASE64: Final = "^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$"


@frozen(slots=True)
class Operation:
    """
    The description of one row of the table of endpoints.

    @ivar name: the `operationId`, after which generated clients name their method.
    @ivar responses: the responses by status, except errors in the usual format.
    @ivar body: the schemas of the request's body, by media type.
    @ivar errors: the error statuses that the endpoint has in addition to those that
        follow from its method, its permission and its body.
    """

    name: str
    tag: str
    summary: str
    responses: Mapping[int, Json]
    parameters: Sequence[Json] = ()
    body: Mapping[str, Json] | None = None
    is_body_optional: bool = False
    errors: Sequence[int] = ()
    description: str = ""


def ref(name: str) -> Json:
    """Return a reference to the schema `name` in `kvdb.api.rest.openapi.schemas`."""
    return {"$ref": f"#/components/schemas/{name}"}


def _typed(kind: str, description: str, keywords: Json) -> Json:
    described = {"description": description} if description else {}
    return {"type": kind, **described, **keywords}


def string(description: str = "", **keywords: Any) -> Json:
    """Return the schema of a string, with further keywords of JSON Schema."""
    return _typed("string", description, keywords)


def integer(description: str = "", **keywords: Any) -> Json:
    """Return the schema of a 64-bit integer, with further keywords of JSON Schema."""
    return _typed("integer", description, {"format": "int64", **keywords})


def number(description: str = "") -> Json:
    """Return the schema of a number that may have a fraction."""
    return _typed("number", description, {"format": "double"})


def boolean(description: str = "") -> Json:
    """Return the schema of a boolean."""
    return _typed("boolean", description, {})


def array(items: Json, description: str = "", **keywords: Any) -> Json:
    """Return the schema of an array whose elements have the schema `items`."""
    return _typed("array", description, {"items": items, **keywords})


def nullable(schema: Json) -> Json:
    """Return a schema that allows null as well as the values of `schema`."""
    return {**schema, "type": [schema["type"], "null"]}


def record(
    description: str, required: Json, optional: Json | None = None, **keywords: Any
) -> Json:
    """Return the schema of an object, given the schemas of its fields by name."""
    fields: Json = {"properties": required | (optional or {})}
    if required:
        fields["required"] = list(required)
    return _typed("object", description, fields | keywords)


def text_or_base64(name: str, schema: Json) -> Json:
    """
    Return the two fields in which JSON can carry bytes: `name` with the given schema
    for UTF-8 text, and `name_base64` for any bytes (`kvdb.common.json_fields`).
    """
    encoded = string(
        f"Replaces `{name}` for bytes that are not UTF-8.",
        contentEncoding="base64",
        pattern=_BASE64,
    )
    if "minLength" in schema:
        encoded["minLength"] = 4
    return {name: schema, f"{name}_base64": encoded}


def exactly_one(*groups: Json) -> list[Json]:
    """
    Return the `allOf` of an object that has exactly one field from each of `groups`.
    Generators of clients then make one class with optional fields, whereas a `oneOf`
    directly in the object would become a union of types without fields.
    """
    return [{"oneOf": [{"required": [name]} for name in group]} for group in groups]


def parameter(place: str, name: str, schema: Json, *, required: bool = False) -> Json:
    """Return a parameter in the `path`, the `query` or a `header` of a request."""
    rest = dict(schema)
    return {
        "name": name,
        "in": place,
        "description": rest.pop("description"),
        "required": required or place == "path",
        "schema": rest,
    }


def response(
    description: str,
    content: Mapping[str, Json] | None = None,
    headers: Mapping[str, Json] | None = None,
) -> Json:
    """Return a response, given its schemas by media type and by header name."""
    made: Json = {"description": description}
    if content:
        made["content"] = media_types(content)
    if headers:
        made["headers"] = {name: {"schema": one} for name, one in headers.items()}
    return made


def media_types(schemas: Mapping[str, Json]) -> Json:
    """Return the `content` of a request or response from its schemas by media type."""
    return {kind: {"schema": schema} for kind, schema in schemas.items()}
