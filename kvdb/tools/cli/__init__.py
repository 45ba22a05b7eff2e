"""
`kvdbctl`, the command line of kvdb.  See docs/reference/kvdbctl.md.
Begin with `commands`, and then read `keys/basic.py`.  Each section of `kvdbctl --help`
has a folder.

::

    entry, main     run a command, and return its exit status
    commands        the tree of commands
    shell           `shell`; shell_syntax is the syntax of its scripts
    completion      `completion`
    keys/           get, put, watch, txn, lease, lock, export, import, rollback, ...
    cluster/        status, health, top, member, leader, bench
    access/         user, role, auth
    machines/       init, install, cert
    files/          snapshot, fsck, dump, recover, readdress, check
    runtime/        what commands share: options, the client, output and signals

This package has only commands: their arguments, questions and output.  The work behind
them is in `kvdb.client`, `kvdb.tools.transfer`, `kvdb.tools.offline` and
`kvdb.tools.deploy`.

A cluster command is a Click function that validates its arguments and returns a job: a
coroutine function that takes a `Session`.  So arguments are validated before a reactor
is installed, and tests run jobs without one.  All other commands do their work
immediately, and return their exit status or None.

Rule: a command imports only what it needs, since scripts pay for that with each call
(tests/tools/cli/test_imports.py).
"""
