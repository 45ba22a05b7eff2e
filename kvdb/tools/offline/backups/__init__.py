"""
Reads and verifies backup files, and rebuilds the state of a continuous backup at a
revision or a time.  The formats are in `kvdb.core.backup`.
"""
