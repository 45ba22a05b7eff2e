"""
Admission control for writes: which enter the Raft log, in which order, and how fast.

Every committed entry must be applied, in order, so a long log delays each lease renewal
behind it (head-of-line blocking).  This package keeps the log short.  Further writes
wait outside it, where they can still be reordered, or refused (load shedding).

::

    on the member that has the request     |  on the leader
                                           |
    write --> write_queues --> write_window --> batching --> link_room --> Raft log
                  |                |       |                    ^
               backlog             `-----------> forwarded_proposals, store_lag

    proposals            owns each write until its outcome is known; begin here
    proposal             one write, and how several share an entry
    write_queues         five priority queues, of which lease renewals have the first
    write_kinds          classifies a command, and gives its fixed cost
    weighing             estimates the cost of the stored keys that a command touches
    write_window         a delay-based congestion window on the cost in flight
    backlog              load shedding: refuses writes that would miss their deadlines
    batching             group commit
    link_room            backpressure while the send buffers to a majority are full
    forwarded_proposals  the leader's queue of its followers' writes
    store_lag            backpressure on followers while the leader applies slowly

A cost is called *work*, and measured in bytes: a short command counts as 8 KiB.  A
write's *time* is the seconds from its arrival to its deadline.  The manual's glossary
has the other words of this package.
"""
