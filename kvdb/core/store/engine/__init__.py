"""
Storage engines of the store: RocksDB, and one in memory.

::

    base, batch    the interface, and a batch of changes
    rocks          RocksDB, with its compactions and writeback
    memory         an engine for tests and simulations
    record_cache   recently used records
    rescue_reader  reads a damaged database
    scratch        temporary files on the store's disk
"""
