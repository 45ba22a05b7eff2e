"""Tests of the access rules that depend on the replicated state."""
