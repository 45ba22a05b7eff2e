"""
etcd's `KV.Txn`: its plan, the preview of its size, and its response.  Begin with `txn`.
"""
