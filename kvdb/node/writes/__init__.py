"""
Writes on their way through the log, from their admission until they are applied.  Begin
with `proposals`.
"""
