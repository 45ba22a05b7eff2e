"""
The members of the cluster: who may connect, changes of the membership, and which
features their releases support.

::

    membership, promotion  changes that an operator asks for
    member_upkeep          changes that the cluster makes by itself
    handshakes, admission  which peers may connect
    refused_members        why an absent member cannot return
    capabilities           the features that all members support
    replacements, rulings  `--rejoin`, with the starts that peer_starts records
    other_clusters         guards against a second cluster
    abandoned_members      stops those that a recovery has left behind
"""
