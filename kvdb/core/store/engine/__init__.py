"""
Storage engines of the store: RocksDB, and one in memory.

::

    base, batch    the interface, and a batch of changes
    rocks          RocksDB, with its compactions and writeback
    memory         an engine for tests and simulations
    record_cache   recently used records
    rescue_reader  reads a damaged database
    scratch        temporary files on the store's disk

Declined engines: LevelDB has no wheels after Python 3.12, and LMDB wrote three times as
slowly.  With SQLite, 11 of 300 flipped bits gave a wrong answer without an error, and
one slow reader made the files twenty times as large.

Only this package imports rocksdict, which has no build for Python 3.15.  No other
binding supports more versions.  If that lasts, call RocksDB's C API through ctypes
rather than adding an engine.  A prototype opened the same files, but needed RocksDB as
a system library, and its lists cost twice as much.
"""
