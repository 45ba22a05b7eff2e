"""Tests of the audit log and of `top`."""
