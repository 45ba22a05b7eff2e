"""
Writes on their way through the log, from their queues until they are applied.  Begin
with `proposals`.
"""
