"""Tests of `kvdb.server.memory`."""
