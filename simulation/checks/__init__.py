"""
What must hold in every simulated run, such as Raft's invariants, linearizability and
progress.

::

    observer                     Raft's invariants, after every event
    history, chronicle           what clients saw, and what members applied
    model                        the store that they are compared with
    linearizability              single keys; serializability and stale_reads have the
                                 rest
    liveness, progress, outages  whether and when the cluster serves
    preference                   leader priorities
    restores, advance            restored clusters
    harm, forks, replacements    the consequences of accidents
"""
