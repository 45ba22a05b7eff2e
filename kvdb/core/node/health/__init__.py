"""
Finds the conditions of a member (`kvdb.core.health`), and exchanges reports with the
other members.  Begin with `health_monitor`.

::

    health_monitor      finds a member's conditions
    reports             what members tell each other
    contact, cut_links  whom a member reaches
    lag, peer_leads     whether it keeps up, or all are slow
    clocks, divergence  compare the members' clocks and data
    no_leader_log       warns while there is no leader
"""
