"""Tests of `kvdb.tools`."""
