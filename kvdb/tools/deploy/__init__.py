"""
Creates, installs and maintains the files of a secured cluster on real machines.

::

    kvdb-cluster/admin/         the CA's key, root's password, the record of machines
    kvdb-cluster/kvdb-HOST/     installed on HOST, in /etc/kvdb
    kvdb-cluster/client-NAME/   a certificate and a profile for the user NAME

The administrator's directory is the source of the others, which can be written again
from it at any time.

Begin with `administrator`, and then read `install` and `apply`.

::

    administrator, record  the administrator's directory, and its list of machines
    versions               tell an outdated copy of that directory
    authority, rotation    the CA and its certificates, and how it is replaced
    templates, units/      the files for a machine or a client
    options, unit_edits    keep what was edited by hand in a configuration or a unit
    stamps                 tell such edits from what was written
    machine_users          the user as which each machine logs in
    abandoned_machines     keeps the list of abandoned members
    apply/                 runs `install` on all machines, over ssh
    install, system        installs a machine's directory as a systemd service
    probe                  asks a running member for its certificate and its CAs
    instructions           the commands that an administrator runs next
    build_backend          builds the wheel, without leftovers of earlier builds
    hosts, files, errors   validation of hosts, atomic writes, and the error

Rules: the CA's key never leaves the administrator's directory; a file is readable only
by its owner from its creation; nothing here deletes a member's data.
"""
