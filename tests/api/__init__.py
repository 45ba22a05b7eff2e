"""Tests of `kvdb.api`."""
