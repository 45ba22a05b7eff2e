"""
A member's log and store: writing entries, applying them, compacting both, and replacing
them with a snapshot.
"""
