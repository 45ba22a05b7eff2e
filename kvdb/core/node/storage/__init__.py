"""
A member's log and store: writing entries, applying them, compacting both, and replacing
them with a snapshot.  `disk_health` and `write_gate` say how much more they can take.
"""
