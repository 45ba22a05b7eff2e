"""
The OpenAPI 3.1 description of the HTTP API, and the handler that serves it.

`document` builds the description from the table of endpoints, `operations` describes
each row of that table, and `schemas` describes the JSON bodies.  Those modules are
imported by the first request for the description, so a member's start does not pay for
them.
"""

from __future__ import annotations

from functools import cache

from kvdb.http.checks import check_query
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Response, json_response
from kvdb.rest.context import Context


def get(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/openapi.json`: return the description of the HTTP API."""
    check_query(request.args, ())
    return _response()


@cache
def _response() -> Response:
    from kvdb.rest.openapi.document import document

    return json_response(200, document())
