"""Faults that etcd has fixed, tried on kvdb: see docs/internals/upstream-fixes.md."""
