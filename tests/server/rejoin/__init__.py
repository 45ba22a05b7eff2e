"""Tests of `kvdb.server.rejoin`."""
