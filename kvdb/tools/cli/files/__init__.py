"""
The commands for backups and for the data directories of stopped members.  `inspect` has
`fsck` and `dump`.
"""
