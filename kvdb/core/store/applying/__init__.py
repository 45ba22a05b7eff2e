"""
The slow part of applying an entry, which changes nothing and may take many turns of the
reactor.  Begin with `preparation`.
"""
