"""
The choice among a host's addresses, which `kvdb.common.lookups` finds.

::

    address_order  which address to try first
    address_round  the other addresses, after a handshake has failed
"""
