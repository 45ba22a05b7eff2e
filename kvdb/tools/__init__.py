"""
`kvdbctl`, and what it does with machines, files and stopped members.  Begin with
`cli.commands`.

::

    cli               the commands
    deploy, transfer  installation on machines; `import`, `export` and `rollback`
    offline           backups and stopped members, without a reactor

The rows are layers: each imports only from those below it, which `make lint` checks.
"""
