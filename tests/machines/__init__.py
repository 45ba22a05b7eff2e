"""
Installs and maintains clusters on Debian machines with real systemd, sshd and sudo.

    supplies.py     downloads and builds what the machines need, once
    containers.py   boots the machines under systemd-nspawn, and removes them
    site.py         counts commands, and checks that no write and no option is lost
    observe.py      asks each member how it behaves, from the administrator's machine
    watch.py        looks for an address that serves an empty store, from there too
    fleet.py        holds locks and adds to a counter, from there too
    bucket.py       gives every machine an S3 server on its loopback address
    steps.py        what the administrator types to install and maintain a cluster
    years.py        the same, once the directory and the machines have drifted apart
    paused.py       the same, to try a release and go back
    disasters.py    the same, to restore and to recover
    programs.py     the same, to run a server under `kvdbctl run`
    scenarios.py    the order of the steps
    __main__.py     runs the steps, and prints how many commands each has taken
"""
