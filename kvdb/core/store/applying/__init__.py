"""
The slow part of applying an entry, which changes nothing and may take many turns of the
reactor.  Begin with `preparation`.

::

    preparation  does an entry's slow work before anything changes
    removal      prepares the deletion of many keys
    dry_run      counts what a command would touch
    pace         lets these pause between turns
"""
