"""
The HTTP API.  Begin with `endpoints`, and then read `handlers/keys.py`.

::

    endpoints            the table of all endpoints, with their permissions
    routes               dispatches requests to the handlers, with Klein
    fast_path            serves plain reads and writes without a request object
    over_http2           the same API over HTTP/2
    server               assembles the server for clients
    monitoring           assembles the server for probes and metrics
    context              what all handlers share
    authorization        checks a request's credentials and rights
    parsing, json_bodies paths, queries, headers and bodies
    body_limits          the longest body of each endpoint
    refusals             the errors for refused commands
    actions              describes requests for the audit log and `top`
    handlers/            one module for each group of endpoints
    openapi/             the OpenAPI description
"""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
