"""
What the commands of `kvdbctl` share: common options, the client, output, signals, and
the running of jobs with or without a reactor.  Begin with `session`.

::

    session, command_client  a command's client and output
    blocking, reactor_run    run its job without and with a reactor
    offline_command          commands that need no cluster
    options, usage           common options, and their errors
    moments, stale_reads     the options for times and stale reads, like source_options
    local_members, advice    find the cluster, or say why that failed
    console, progress        exit statuses, tables and progress bars
    next_steps, whole_file   what to run next; output files
    processes, wrapping      the programs that `run` and `lock` start
    shell_command            one run of `run --check` or `watch --exec`
    signals, script_input    signals, and the input of a command in a script
"""
