"""The checks of `kvdb.tools.offline.fsck`, and the form of their findings."""
