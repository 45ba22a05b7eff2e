"""
The two ways in which calls of etcd's API travel: gRPC (`rpc`) and JSON (`gateway`).
`strangers` refuses the gRPC calls that are served only with access control.
"""
