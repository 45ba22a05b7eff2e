"""
What the commands of `kvdbctl` share: common options, the client, output, signals, and
the running of jobs with or without a reactor.  Begin with `session`.
"""
