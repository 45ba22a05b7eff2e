"""
Creates, installs and maintains the files of a secured cluster on real machines.

::

    kvdb-cluster/admin/         the CA's key, root's password, the record of machines
    kvdb-cluster/kvdb-HOST/     copied to HOST, and installed there in /etc/kvdb
    kvdb-cluster/client-NAME/   a certificate and a profile for the user NAME

The administrator's directory is the source of the others, which can be written again
from it at any time.

Begin with `administrator`, and then read `install`.

::

    administrator, record  the administrator's directory, and its list of machines
    authority, rotation    the CA and its certificates, and how it is replaced
    templates, units/      the files for a machine or a client
    install, system        installs a machine's directory as a systemd service
    probe                  asks a running member for its certificate and its CAs
    instructions           the commands that an administrator runs next
    hosts, files, errors   validation of hosts, atomic writes, and the error

Rules: the CA's key never leaves the administrator's directory; a file is readable only
by its owner from its creation; nothing here deletes a member's data.
"""
