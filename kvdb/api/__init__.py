"""
Accepts clients' connections, and serves the HTTP API and etcd's.  Begin with
`rest.endpoints` or `etcd.server`.

::

    rest         the HTTP API
    etcd         etcd's services, over gRPC and as JSON
    dashboard    the files of the web page
    queries      reads and deletions of any number of keys, in slices
    rights       the access rules that depend on the replicated state
    http, http2  connections, and the bounds on what a client can occupy
    activity     the audit log, and the counts behind `top`

The rows are layers: each imports only from those below it, which `make lint` checks.
"""
