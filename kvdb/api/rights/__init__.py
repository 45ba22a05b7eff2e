"""
Access rules that depend on the replicated state, for all APIs: the accounts in the
store, the rights to leases and watches, the writes that need no read barrier
(`permits`), the checks that follow every wait of a request (`rechecks`), and whom a
member serves without access control (`protection`).
`kvdb.core.access` authenticates clients.
"""
