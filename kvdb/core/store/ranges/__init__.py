"""
Reading and counting ranges of keys: views of the engine, and the index of blocks of
keys that they use.  Begin with `range_view`, and then read `key_index`.
"""
