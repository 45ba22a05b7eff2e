"""Storage engines of the store: RocksDB, and one in memory."""
