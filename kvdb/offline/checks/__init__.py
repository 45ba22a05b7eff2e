"""The checks of `kvdb.offline.fsck`, and the form of their findings."""
