"""
The Raft consensus core: a state machine without I/O.

The algorithm is that of the Raft paper (Ongaro and Ousterhout, 2014) and of Ongaro's
thesis, which comments cite as "paper" and "thesis".

The design follows etcd's raft library (https://github.com/etcd-io/raft, by the etcd
authors, Apache License 2.0): the `RawNode` and `Ready` interface, the message types,
asynchronous storage writes, the tracking of followers' progress, and membership
changes.  That library's data-driven test cases also run against this core.
"""
