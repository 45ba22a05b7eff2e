"""
Creates, installs and maintains the files of a secured cluster on real machines.

::

    kvdb-cluster/admin/         the CA's key, root's password, the record of machines
    kvdb-cluster/kvdb-HOST/     copied to HOST, and installed there in /etc/kvdb
    kvdb-cluster/client-NAME/   a certificate and a profile for the user NAME

The administrator's directory is the source of the others, which can be written again
from it at any time.

Rules: the CA's key never leaves the administrator's directory; a file is readable only
by its owner from its creation; nothing here deletes a member's data.
"""
