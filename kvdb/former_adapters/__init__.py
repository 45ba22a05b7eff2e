"""
Functions and classes of release 0.3.0 that kvdb no longer has, built from today's.

Rule: no module of kvdb imports this package.  Only the rows of
`kvdb.former_names.table` lead here, when a program imports a former name.
"""
