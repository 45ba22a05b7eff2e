"""
The bytes of commands in log entries, and of records in the engine
(docs/internals/store-format.md).
"""
