"""
Generates the endpoints, objects and errors in docs/reference/http-api.md.

The page describes a header, a common parameter or a field only once.  The OpenAPI
description, from which it is made, is complete for each endpoint.
"""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from kvdb.api.rest.endpoints import ENDPOINTS, Endpoint
from kvdb.api.rest.openapi.operations import DESCRIPTIONS, MERGED_ROWS
from kvdb.api.rest.openapi.schemas import SCHEMAS
from kvdb.api.rest.openapi.vocabulary import JSON_MEDIA_TYPE, Json, Operation
from kvdb.common.names.errors import ErrorName

_WIDTH: Final = 100

_LARGEST_SHOWN: Final = 10**8
"""A maximum above this is that of a data type, and is not worth showing."""

_COMMON_USES: Final = 4
"""A parameter that this many endpoints take is described only once."""

_ONLY_IN_OPENAPI: Final = frozenset(
    {"Status", "MemberList", "Traffic", "Identity", "Rates", "EndEvent"}
)
"""Objects that the page only names, with the objects that they contain."""


def table() -> str:
    """Return the table of all paths."""
    methods: dict[tuple[str, str], list[str]] = {}
    for row in ENDPOINTS:
        methods.setdefault((row.label, row.path), []).append(row.method)
    paths: dict[str, list[str]] = {}
    for (label, path), names in methods.items():
        paths.setdefault(label, []).append(f"`{path}` ({', '.join(names)})")
    rows = [f"| {', '.join(found)} | `{label}` |" for label, found in paths.items()]
    return _block("\n".join(["| paths | label |", "| --- | --- |", *rows]))


def common_parameters() -> str:
    """Describe the parameters that many endpoints take, and the response headers."""
    headers = {
        name: f"`{name}`: {one['schema']['description']}"
        for row in reversed(_described())  # so that a header's first description wins
        for response in _operation(row).responses.values()
        for name, one in response.get("headers", {}).items()
        if name != "Location"
    }
    return _block(
        _list("Many endpoints take these parameters:", _common_items()),
        _list("Responses can have these headers:", sorted(headers.values())),
    )


def endpoints(*labels: str) -> str:
    """Describe the endpoints with these labels, and the objects that they introduce."""
    assert set(labels) <= {row.label for row in ENDPOINTS}, labels
    rows = [row for row in _described() if row.label in labels]
    objects = [name for name, row in _introductions().items() if row in rows]
    described: set[str] = set()
    return _block(*map(_endpoint, rows), *(_object(one, described) for one in objects))


def errors() -> str:
    """Return the object of an error, and the table of the names of errors."""
    rows = [
        f"| `{'`, `'.join(map(str, one.statuses))}` | `{one}` | {_line(one.cause)} |"
        for one in ErrorName
    ]
    head = ["| status | `reason` | cause |", "| --- | --- | --- |"]
    return _block(_object("Problem", set()), "\n".join([*head, *rows]))


def _operation(row: Endpoint) -> Operation:
    key = row.method, row.path
    return DESCRIPTIONS[MERGED_ROWS.get(key, key)]


def _described() -> list[Endpoint]:
    """Return the endpoints without those that are only another path of an endpoint."""
    return [row for row in ENDPOINTS if _operation(row).tag != "shortcuts"]


@cache
def _introductions() -> dict[str, Endpoint]:
    """Map the name of each object to the first endpoint that uses it."""
    found: dict[str, Endpoint] = {}
    for row in _described():
        operation = _operation(row)
        for name in _references([operation.body, dict(operation.responses)]):
            found.setdefault(name, row)
    found.pop("Problem", None)
    return found


def _references(value: Any) -> Iterator[str]:
    """Yield the names of the objects that a part of the description uses."""
    if isinstance(value, list):
        for item in value:
            yield from _references(item)
    elif isinstance(value, dict) and "$ref" in value:
        if _name(value) not in _ONLY_IN_OPENAPI:
            yield _name(value)
            yield from _references(SCHEMAS[_name(value)])
    elif isinstance(value, dict):
        yield from _references(list(value.values()))


def _name(reference: Json) -> str:
    return str(reference["$ref"]).rpartition("/")[2]


def _parameters(row: Endpoint) -> dict[str, str]:
    """Map the names of an endpoint's parameters and headers to their list items."""
    items = {}
    for one in _operation(row).parameters:
        if one["in"] != "path":
            name = f"`?{one['name']}`" if one["in"] == "query" else f"`{one['name']}`"
            text = one["description"] + _values(one["schema"])
            items[name] = f"{name}: {text}{' Required.' if one['required'] else ''}"
    return items


def _common_items() -> list[str]:
    uses = Counter(item for row in _described() for item in _parameters(row).values())
    return sorted(item for item, count in uses.items() if count >= _COMMON_USES)


def _endpoint(row: Endpoint) -> str:
    operation = _operation(row)
    parameters, common = _parameters(row), _common_items()
    items = [item for item in parameters.values() if item not in common]
    if names := [name for name, item in parameters.items() if item in common]:
        items.append(f"{', '.join(names)}: [see above](#common-parts).")
    if operation.body and JSON_MEDIA_TYPE in operation.body:
        optional = ", optional" if operation.is_body_optional else ""
        items.append(f"Body{optional}: {_type(operation.body[JSON_MEDIA_TYPE])}.")
    items += [_response(*one) for one in operation.responses.items()]
    head = (
        f"**`{row.method} {row.path}`**: {operation.summary}. {operation.description}"
    )
    return _list(head, items)


def _response(status: int, response: Json) -> str:
    body = response.get("content", {}).get(JSON_MEDIA_TYPE, {}).get("schema", {})
    with_body = f" with {_type(body)}" if "$ref" in body else ""
    names = ", ".join(f"`{name}`" for name in response.get("headers", {}))
    headers = f" ({names})" if names else ""
    # An object has a description of its own, which says enough about a success.
    text = "." if with_body and status < 300 else f": {response['description']}"
    return f"`{status}`{with_body}{headers}{text}"


def _object(name: str, described: set[str]) -> str:
    """Describe an object, but only name the fields that are already `described`."""
    schema = SCHEMAS[name]
    head = f"***{name}***: {schema['description']}"
    is_request = schema.get("additionalProperties") is False
    required = [f"`{one}`" for one in schema.get("required", ()) if is_request]
    for choice in schema.get("allOf", ()):
        if "$ref" in choice["oneOf"][0]:
            return _list(f"{head} It is {_type(choice)}.", [])
        names = [one["required"][0] for one in choice["oneOf"]]
        names = [f"`{one}`" for one in names if not one.endswith("_base64")]
        required.append(f"one of {', '.join(names)}" if len(names) > 1 else names[0])
    if required:
        head += f" It requires {', and '.join(required)}."
    fields, items, repeated = schema.get("properties", {}), [], []
    for field, one in fields.items():
        if not field.endswith("_base64"):
            kind = "bytes" if f"{field}_base64" in fields else _type(one)
            text = one.get("description", "") + _values(one)
            item = f"`{field}` ({kind}): {text}".removesuffix(": ")
            if item in described:
                repeated.append(f"`{field}`")
            else:
                items.append(item)
                described.add(item)
    if repeated:
        items.append(f"{', '.join(repeated)}: as above.")
    return _list(head, items)


def _type(schema: Json) -> str:
    if "$ref" in schema:
        return f"*{_name(schema)}*"
    if "oneOf" in schema:
        return " or ".join(map(_type, schema["oneOf"]))
    if "items" in schema:
        return f"array of {_type(schema['items'])}"
    kind = schema["type"]
    return kind if isinstance(kind, str) else " or ".join(kind)


def _values(schema: Json) -> str:
    """Return a sentence about the permitted values, if the schema restricts them."""
    if "enum" in schema:
        return f" One of {', '.join(f'`{one}`' for one in schema['enum'])}."
    maximum = schema.get("maximum", schema.get("maxItems"))
    if maximum is not None and maximum <= _LARGEST_SHOWN:
        return f" At most {maximum}."
    return ""


def _list(head: str, items: list[str]) -> str:
    lines = "\n".join(_wrapped(f"* {item}", "  ") for item in items)
    return "\n\n".join(filter(None, [_wrapped(head), lines]))


def _wrapped(text: str, indent: str = "") -> str:
    return textwrap.fill(
        _line(text),
        _WIDTH,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _line(text: str) -> str:
    return " ".join(text.split())


def _block(*parts: str) -> str:
    return "\n" + "\n\n".join(parts) + "\n\n"
