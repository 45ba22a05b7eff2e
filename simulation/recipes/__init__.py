"""
The mode `recipes`: applications use the recipes of the real Twisted client while the
members and the applications have faults.  Begin with `phases`.

::

    cases                    the recipes and faults of each seed
    phases                   one run, and what must settle at its end
    application, faults      a machine with a client; what goes wrong there
    giving_up                an outage after which nothing may stay taken
    workload                 what the workloads below have in common
    holders                  the checks of whoever holds a lock, a leadership or a job
    locks, leadership,       one workload for each recipe, with the checks of what the
    counters, queues,        manual promises of it
    keyed_jobs, mappings,
    registrations

Rules:

* only the client's public API is used, and only the keys that the manual describes;
* what a client reports is compared with `Cluster.chronicle`, and not with a read.

Not covered: the asyncio and blocking clients, members of earlier releases, accounts,
changes of the membership, and clocks that run fast, which end leases early.
"""
