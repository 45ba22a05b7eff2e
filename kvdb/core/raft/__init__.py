"""
The Raft consensus core: a state machine without I/O.
Begin with `rawnode`, and then read `step`.

::

    rawnode                      the interface through which a node drives the core
    config, storage, logger      what the core needs from that node
    messages, status             what it sends and stores, and a copy of its state
    raft, step                   the state of a member, and its two inputs
    follower, candidate, leader  how each role handles messages
    election                     requests and grants votes
    replication, progress        how a leader brings each follower up to date
    log, unstable                the log, and its tail that is not yet durable
    read_index, readonly         linearizable reads
    confchange, membership       compute membership changes, and apply them
    tracker, quorum              the membership, and its majorities

The algorithm is that of the Raft paper (Ongaro and Ousterhout, 2014) and of Ongaro's
thesis, which comments cite as "paper" and "thesis".

The design follows etcd's raft library (https://github.com/etcd-io/raft, by the etcd
authors, Apache License 2.0): the `RawNode` and `Ready` interface, the message types,
asynchronous storage writes, the tracking of followers' progress, and membership
changes.  That library's data-driven test cases also run against this core.

A member uses neither joint membership changes nor lease reads.  The core has them
because those test cases need them.
"""
