"""
Installs and maintains clusters on Debian machines with real systemd, sshd and sudo.

    supplies.py     downloads and builds what the machines need, once
    containers.py   boots the machines under systemd-nspawn, and removes them
    site.py         counts commands, and checks that no write and no option is lost
    observe.py      asks each member how it behaves, from the administrator's machine
    steps.py        what the administrator types
    __main__.py     runs the steps, and prints how many commands each has taken
"""
