"""
`kvdbctl apply`: makes the machines match the administrator's directory, over ssh.

::

    administrator's machine                        each machine, as root
    rollout -> connection  ---- ssh, sudo ---->    agent -> kvdbctl install

Begin with `rollout`.

::

    rollout     checks all machines, and changes them in an order that keeps a majority
    plan        the choices of the operator, and the findings about each machine
    survey      the state of a machine, as its agent describes it
    founding    whether the machines may found an empty cluster
    refusals    the cases in which the directory contradicts the machines
    renewal     which certificates are installed, and when they are renewed
    releases    which release each machine gets, and where its wheel comes from
    nightly     makes the timers of the nightly backup follow the record
    adoption    makes a new directory for a running cluster: `init --from-machines`
    installed   derives the record from the files on the machines
    source      the wheel, checkout, git URL or installation from which kvdb comes
    refounding  what `restore` and `recovery` share: data for a new cluster
    accounts    whose users and roles a restored cluster gets
    members     asks the members, from their own machines
    tunnel      a TLS connection to a member, through the agent
    connection  one ssh session with the agent on a machine
    agent       the program that runs on a machine during that session

Rule: no progress is remembered between runs.  Each run compares the machines with the
directory, so a run that was interrupted is simply repeated.
"""
