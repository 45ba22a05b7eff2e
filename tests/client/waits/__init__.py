"""
The seeded test of every call that waits, in all three clients.

::

    test_every_wait  runs the seeds, and checks that no waiting call was left out
    scenarios        what the programs do, and what must hold afterwards
    programs         how a program of each client limits and cancels a wait
    world            virtual time, the cluster in memory, and its faults

A run fails if:

* a watch or a listing loses or repeats an item, or a job is lost;
* a wait ends more than `programs.OVERRUN_SECONDS` after its limit;
* a caller that only ever waits briefly does not recover from a restart or a hung
  member;
* a lock, an election, a semaphore or a job has too many holders at any moment;
* a cancelled wait leaves a lease that is still renewed.

Not covered: all three clients use Twisted's transport over connections in memory, and
no thread runs.  The transports over sockets, the blocking client's thread and the
thread that notices a clock that was set back have their own tests in `tests/client`.
"""
