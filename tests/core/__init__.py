"""Tests of `kvdb.core`."""
