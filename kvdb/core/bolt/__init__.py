"""
Files of bbolt, the storage engine of etcd: what `etcdctl snapshot save` writes.

::

    pages           the layout of the file
    reader, writer  read it, and write it as a stream
    records         what etcd keeps in it
"""
