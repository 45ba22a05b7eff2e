"""
The node: moves data between the Raft core, the log, the store and the peers.  Begin
with `pump`, and then read `node`.  Only `node` and `parts` know the pump: each part
gets what it uses, so its constructor says what it may touch.

Each group is a layer, and imports only from those below it, which `make lint` checks::

    node                  implements `kvdb.core.database`, and answers the peers

    parts                 assembles the parts

    pump                  the loop that drives the Raft core

    members/              who may connect, and changes of the membership
    status                what a node reports
    initial_accounts      creates the first users
    unreplicated          a database without Raft, for tests

    elections/            when a member campaigns, and when it hands leadership over

    health/               finds a member's conditions, such as a slow disk or lag
    requests              where writes and read barriers enter

    explanations          the texts of timeouts and of fatal errors
    write_admission       decides whether a write may be queued

    storage/              the log and the store, their disk, and what they can take
    backup/               when a member takes backups, and ships continuous ones
    leader_calls          calls that a follower has its leader serve
    stops                 stops a member that was removed, or has the wrong data

    raft_state            what the parts see of the Raft core, and may ask of it

    settings              what a node is given

    writes/               writes, from their queues until they are applied
    reads, overdue_reads  linearizable reads
    watches               delivers changes of keys
    leases/               the time of leases, and their end
    outbox                messages on their way to the other members
    first_entry           advances the revision of a restored cluster

    large_revisions       revisions that are too large to deliver at once
    raft_logger           forwards the Raft core's messages to the member's log
    timestamps            the times in entries and backups

Rule: the rules of the Raft paper are in `kvdb.core.raft`, and none are here.
"""
