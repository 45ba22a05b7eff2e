"""
The node: moves data between the Raft core, the log, the store and the peers.  Begin
with `pump`, and then read `node`.  Only `node` and `parts` know the pump: each part
gets what it uses, so its constructor says what it may touch.

::

    pump                  the loop that drives the Raft core
    node                  implements `kvdb.database`, and answers the peers
    parts                 assembles the parts
    stops                 stops a member that was removed, or has the wrong data
    raft_state            what the parts see of the Raft core, and may ask of it
    requests              where writes and read barriers enter
    leader_calls          calls that a follower has its leader serve
    reads, overdue_reads  linearizable reads
    watches               delivers changes of keys
    large_revisions       revisions that are too large to deliver at once
    outbox                messages on their way to the other members
    initial_accounts      creates the first users
    settings, status      what a node is given, and what it reports
    explanations          the texts of timeouts and of fatal errors
    raft_logger           forwards the Raft core's messages to the member's log
    timestamps            the times in entries and backups
    unreplicated          a database without Raft, for tests
    backup/               when a member takes backups, and ships continuous ones
    elections/            when a member campaigns, and when it hands leadership over
    health/               finds a member's conditions, such as a slow disk or lag
    leases/               the time of leases, and their end
    members/              who may connect, and changes of the membership
    storage/              writing the log, applying entries, compaction and snapshots
    writes/               writes, from their admission until they are applied

Rule: the rules of the Raft paper are in `kvdb.raft`, and none are here.
"""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
