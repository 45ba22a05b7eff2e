"""
Access rules that depend on the replicated state, for all APIs: the accounts in the
store, the rights to leases and watches, the writes that need no read barrier
(`permits`), the checks that follow every wait of a request (`rechecks`), and whom a
member serves without access control (`protection`).
`kvdb.core.access` authenticates clients.

::

    accounts                    the store's users and roles as access rules
    protection                  whom a member serves without access control
    lease_rights, watch_rights  who may use a lease, or go on watching
    permits                     which writes need no read barrier
    rechecks                    checks access again after a wait
"""
