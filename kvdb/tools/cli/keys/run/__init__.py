"""
`run`: give any program its settings, and register it while it runs.

::

    command         the options, and the start of the program
    variables       --env: turns keys into environment variables
    overrides       --env: which source wins, in each spelling of a name
    registrar       --register and --check: keeps the key while the program is healthy
"""
