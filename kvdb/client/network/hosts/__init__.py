"""
Host names, and the choice among their addresses.

::

    lookups        looks up names in threads, so that one that hangs blocks no other
    resolver       those lookups as a resolver for Twisted
    address_order  which address to try first
    address_round  the other addresses, after a handshake has failed
"""
