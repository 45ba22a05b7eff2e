"""
The time of leases, and their end.  The leases themselves are in `kvdb.store.leases`.
"""
