"""
etcd's API v3.  A service does not know whether gRPC or JSON carries a call.  Begin with
`calls`, and then read `services/kv.py`.

::

    server                 assembles the services of one member
    calls                  the interface between services and transports
    paced                  calls whose responses are produced as the client reads
    required_leader        calls that end when there is no leader
    backend                what all services share
    permissions            checks the caller's credentials and rights
    errors, limit_errors   the codes and texts of errors
    messages, wire         the messages, and faster encodings of the frequent ones
    actions                describes calls for the audit log and `top`
    version                the release of etcd that a member reports
    services/              one module for each service, such as KV, Lease or Watch
    transactions/          `KV.Txn`
    transports/            gRPC, and the JSON gateway
    proto/                 the definitions of the messages
"""
