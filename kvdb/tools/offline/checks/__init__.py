"""
The checks of `kvdb.tools.offline.fsck`, and the form of their findings.

::

    check_log, check_store  check the two halves of a data directory
    findings                what is wrong, where, and what to do
"""
