"""
The time of leases, and their end.  The leases themselves are in
`kvdb.core.store.leases`.

::

    lease_expiry    ends leases that were not renewed
    expired_leases  the order in which they end
    working_time    a clock that stands still in an outage
"""
