"""
Finds the conditions of a member (`kvdb.core.health`), and exchanges reports with the
other members.  Begin with `health_monitor`.
"""
