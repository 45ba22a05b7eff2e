"""
Access rules that depend on the replicated state, for all APIs: the accounts in the
store, the rights to leases and watches, the writes that need no read barrier
(`permits`), and the checks that follow every wait of a request (`rechecks`).
`kvdb.access` authenticates clients.
"""
