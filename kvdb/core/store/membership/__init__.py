"""
The replicated membership, the rules for changing it, and a new cluster's first state.

::

    members, member_rules  the members, and which changes are valid
    founding               the initial state of a cluster
    member_ids, peer_urls  the forms of ids and addresses
    replacements           the record of a member that `--rejoin` has replaced
"""
