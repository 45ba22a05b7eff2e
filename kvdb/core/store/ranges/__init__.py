"""
Reading and counting ranges of keys: views of the engine, and the index of blocks of
keys that they use.  Begin with `range_view`, and then read `key_index`.

::

    key_index                 reads and counts ranges
    key_blocks, past_blocks   its blocks of keys, now and at old revisions
    block_cache               the records of blocks that are read often
    range_part                as much of a range as is read without a pause
    range_view, shared_views  longer reads, at one revision
"""
