"""
The bytes of commands in log entries, and of records in the engine
(docs/internals/formats.md).

::

    command_codec  commands in the log; transaction_codec has transactions
    record_codec   records in the engine
    field_codec    the texts and ranges in both
"""
