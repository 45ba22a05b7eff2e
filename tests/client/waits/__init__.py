"""
The seeded test of every call that waits, in all three clients.

::

    test_every_wait  runs the seeds, and checks that no waiting call was left out
    scenarios        what the programs do, and what must hold afterwards
    programs         how a program of each client limits and cancels a wait
    world            virtual time, the cluster in memory, and its faults
"""
