"""
The requests that members of earlier releases lack, and what is sent to them instead.

::

    children      the whole list in place of a lock's oldest or newest keys
    compound      the single steps of a transaction with a lease or a list
    ignore_lease  writes that keep a key's lease, through etcd's API
    withdrawal    settles a request in doubt before its fallback is sent
"""
