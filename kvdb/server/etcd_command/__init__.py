"""
`kvdb etcd`: a member that is configured and started like the program `etcd`.

::

    flags          the table of etcd's flags, and what happens to each
    sources        the command line and the `ETCD_*` variables
    yaml_file      the file of `--config-file`
    yaml_document  the syntax of that file
    root_password  the variables with which Bitnami's image turns on accounts
    translation    from etcd's flags to kvdb's options
    peer_flags     the part of the translation that concerns the membership
    service        the member, and its announcement that it is ready
    main           the command, with `--help` and `--version`
"""
