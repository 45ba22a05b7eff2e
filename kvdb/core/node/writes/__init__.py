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
write's *time* is the seconds from its arrival to its deadline.  A write is *held back*
if it queues because the window is full.  An *unlock* ends a lease, or deletes one key
that has a lease.  Where another write would be shed, it *goes ahead*, into a queue of
higher priority.  A *pile-up* is requests that wait unread in the sockets' buffers,
during which writes are throttled to a *trickle*.

A request can wait at these stages, in order.  A lease renewal passes each as follows::

    accepting, TLS handshakes, pools   It uses an open connection.
    api.http2.connection               It waits behind its own connection's input.
    memory for bodies and responses    It is short.
    api.http.site                      It has the lane `renewals`.
    api.queries.routine_renewals       A routine one waits briefly, except in overload.
    core.access.guard                  Its password or token is remembered.
    leader_calls                       Calls overtake entries.
    reads                              Its barrier queues apart from ordinary reads.
    api.rights.lease_rights            It reads one key for each permission.
    api.queries.renewals               It waits at most 2 ms for a batch.
    write_queues                       It has the first queue, and twice the bounds.
    backlog, write_window, link_room   It is exempt.
    store_lag                          It waits only if the leader declined its call.
    storage.write_gate                 It waits like any write, and then goes first.
    batching                           It waits at most 5 ms.
    links, syncs and applying          It overtakes nothing.
"""
