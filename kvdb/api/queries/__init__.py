"""
Reads and deletions of any number of keys, done in slices so that they do not block
other requests.
Begin with `range_query`.

::

    range_query, folded_keys           read ranges, also folded at a delimiter
    deletion, deletion_parts           delete ranges
    transaction_reads, changed_view    the reads in a transaction, and what they see
    checksum                           a checksum over all keys, to compare members
    renewals                           renewals of leases, which share commands
    routine_renewals                   renewals that wait to share a commit
    forwarded_renewals, renewal_codec  renewals that a follower sends to its leader
    after_commit                       failures between a commit and its response
"""
