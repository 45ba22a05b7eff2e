"""
Reads etcd's snapshots and data directories, and creates members from them.  Begin with
`restore`.
"""
