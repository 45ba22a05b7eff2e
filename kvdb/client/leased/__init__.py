"""
Keys that live as long as this client renews their lease, on which locks, registrations
and the claims of jobs are built.  Begin with `key`.

::

    key            creates a lease with its keys, and owns both until they are given up
    renewer        renews the lease, and knows when it is lost
    renewal_calls  sends those renewals
    renewal_line   finds them a connection, however long new ones wait
    guard          notices when a key is taken away
    following      waits for a change of keys, also if the watch's member hangs
    identity       names the process in its locks and claims
    withdrawals    ends the leases that were given up in an outage
    tasks          the background work of all these, and of the recipes
"""
