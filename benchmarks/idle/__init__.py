"""
The suite idle: what clients that do nothing cost the members.

::

    suite    the measurement
    fleet    a program that runs Python clients; `goload/idle.go` runs etcd's
"""
