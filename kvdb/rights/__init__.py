"""
Access rules that depend on the replicated state, for all APIs: the accounts in the
store, and the rights to leases and watches.  `kvdb.access` authenticates clients.
"""
