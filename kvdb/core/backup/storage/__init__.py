"""
The places that hold the objects of a continuous backup.  Each kind of storage is a
module that implements `interface`, and `destination` chooses one by its URL.
`encrypted` wraps each kind, and `patience` lets commands wait for a busy storage.

::

    interface, destination  a place for objects, and the one that a URL names
    directory, s3           the two kinds of place
    encrypted               encrypts the objects in another place
    patience                waits for a place that refuses reads
"""
