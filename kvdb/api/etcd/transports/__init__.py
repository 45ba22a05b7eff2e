"""
The two ways in which calls of etcd's API travel: gRPC (`rpc`) and JSON (`gateway`).
`strangers` refuses the gRPC calls that are served only with access control.

::

    rpc, framing         gRPC, with its frames and headers
    gateway, json_codec  the JSON gateway, and its messages
    ledger               counts and audits every call
    strangers            refuses clients that need access control
"""
