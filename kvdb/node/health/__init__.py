"""
Finds the conditions of a member (`kvdb.health`), and exchanges reports with the other
members.  Begin with `health_monitor`.
"""
