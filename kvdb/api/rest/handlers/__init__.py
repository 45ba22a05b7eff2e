"""
The handlers of the HTTP API's endpoints, which `kvdb.api.rest.endpoints` lists.

::

    keys, addition              one key
    listing, usage              the keys with a prefix
    transactions                transactions; transaction_json has their form
    watch, history, compaction  changes, and the end of their history
    leases, forwarded_renewal   leases
    members, probes, top        the cluster and its health
    backup, whoami              backups; the caller's permissions
"""
