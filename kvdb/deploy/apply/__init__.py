"""
`kvdbctl apply`: makes the machines match the administrator's directory, over ssh.

::

    administrator's machine                        each machine, as root
    rollout -> connection  ---- ssh, sudo ---->    agent -> kvdbctl install

Begin with `rollout`.

::

    rollout     checks all machines, and changes them in an order that keeps a majority
    source      the wheel, checkout or git URL from which kvdb is installed
    members     asks the members, from their own machines
    connection  one ssh session with the agent on a machine
    agent       the program that runs on a machine during that session

Rule: nothing is remembered between runs.  Each run compares the machines with the
directory, so a run that was interrupted is simply repeated.
"""
