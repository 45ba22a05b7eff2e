"""
A running member's part in backups: `online` opens a backup of the store, and `shipper`
uploads a continuous backup to a `destination`, which `place_destination` implements.
`progress` shows how far it has come.  The stored forms are in `kvdb.core.backup`.

::

    online             backups that clients download
    shipper, progress  the leader's continuous backup, and how far it is
    destination        the interface to its storage; place_destination implements it
"""
