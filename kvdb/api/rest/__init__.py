"""
The HTTP API.  Begin with `endpoints`, and then read `dispatch` and `handlers/keys.py`.

::

    endpoints            the table of all endpoints, with their permissions
    routes               the resource tree: Klein's routes, made from that table
    dispatch             checks every request, and calls its handler
    fast_path            brings it ordinary requests on keys and leases
    over_twisted         brings it all other requests, from twisted.web and Klein
    over_http2           feeds twisted.web with the streams of HTTP/2
    server               assembles the server for clients
    monitoring           assembles the server for probes and metrics
    pools                lists the member's pools, for the status and the metrics
    pool_warnings        says which pools are nearly full, and what to do
    confirmations        tells the watches that ask that they have missed nothing
    context              what all handlers share
    authorization        checks a request's credentials and rights
    writes               commits a request's command
    parsing, json_bodies paths, queries, headers and bodies
    body_limits          the longest body of each endpoint
    refusals             the errors for refused commands
    etcd_v2              tells programs for etcd's v2 API that it is not served
    actions              describes requests for the audit log and `top`
    handlers/            one module for each group of endpoints
    openapi/             the OpenAPI description
"""
