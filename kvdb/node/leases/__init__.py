"""
The time of leases and their end, and the calls with which followers renew them.  The
leases themselves are in `kvdb.store.leases`.
"""
