"""
The time of leases, and their end.  The leases themselves are in
`kvdb.core.store.leases`.
"""
