"""
`kvdbctl`, the command line of kvdb.  See docs/using/kvdbctl.md.

::

    entry              the installed entry point, which imports and runs main
    main               runs a command, and returns its exit status
    commands           the tree of commands
    options            options of all cluster commands: endpoints, credentials, output
    local_members      finds this machine's members, if nothing gives endpoints
    advice             what to do if the cluster cannot be reached or refuses a login
    session            the client and the output streams of a cluster command
    command_client     the timeouts of that client, and when it gives up
    reactor_run        runs a job in a reactor
    blocking           runs a job without a reactor
    blocking_http      HTTP over blocking sockets, for those jobs
    signals            the signals that end a command
    processes          the processes that a command starts
    console            exit statuses, and text that is safe for a terminal
    progress           progress bars
    stale_reads        the option --stale
    moments            times on the command line

    keys               get, put, delete, list, watch
    transactions       txn, compact
    leases             lease
    du                 du
    history            history
    rollback           rollback
    rollback_plan      works out the writes of rollback
    rollback_writer    applies those writes
    history_calls      the requests of history and rollback for a cluster's past
    gateway_calls      the requests of rollback to etcd's JSON API
    locks              lock, elect
    cluster            leader, status, health
    top                top
    members            member
    member_changes     the checks and steps of member add and member replace
    join_instructions  the command that starts a new member, which those two print
    snapshot_save      snapshot save
    snapshot_upload    adds a backup to a continuous backup, for snapshot save
    backup_directory   a directory of backups, for snapshot save
    whole_file         replaces a file atomically, for snapshot save and export
    export_keys        export
    import_keys        import
    import_sources     finds out what the argument of import names, and opens it
    import_preview     prints the changes of import --dry-run
    file_source        validates all keys of a file, for import
    formats/           the file formats of import and export
    backup_source      reads the keys in a backup, for import and export
    import_target      reads and writes the cluster, for import
    key_differences    compares two sorted streams of keys, for import
    key_source         the interface of the sources of import
    sorted_keys        sorts more keys than fit in memory, for import
    etcd_source        reads the keys of a running etcd, for import
    etcd_file          reads the keys in a file of etcd, for import
    bench              bench
    shell              shell
    shell_syntax       the syntax of the scripts that shell reads

    offline_command    shared by the commands that work on files, not on a cluster
    snapshot_restore   snapshot verify, snapshot restore
    snapshot_continuous  snapshot list, and those two for a continuous backup
    etcd_notes         what those two tell about data from etcd
    recover            recover
    readdress          readdress
    inspect            fsck, dump
    check              check disk
    init               init
    install            install
    cert               cert
    recorded_machines  updates the directories from init, for member
    next_steps         prints the commands to run next, for init and cert

    user               user
    passwords          reads or generates a new password, for user
    role               role
    auth               auth
    account_calls      the requests of user, role and auth

    completion         completion

A cluster command is a Click function that validates its arguments and returns a job: a
coroutine function that takes a `Session`.  So arguments are validated before a reactor
is installed, and tests run jobs without one.  All other commands do their work
immediately, and return their exit status or None.

Rule: a command imports only what it needs, since scripts pay for that with each call
(tests/cli/test_imports.py).
"""
