"""
A running member's part in backups: `online` opens a backup of the store, and `shipper`
uploads a continuous backup.  The stored forms are in `kvdb.backup`.
"""
