"""
The two ways in which calls of etcd's API travel: gRPC (`rpc`) and JSON (`gateway`).
"""
