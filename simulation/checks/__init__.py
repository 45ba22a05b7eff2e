"""
What must hold in every simulated run, such as Raft's invariants, linearizability and
progress.
"""
