"""
The commands that set up machines: `init`, `apply`, `install` and `cert`.

::

    init, from_machines  write the administrator's directory
    apply, install       bring it to all machines, or to this one
    cert                 its certificates
"""
