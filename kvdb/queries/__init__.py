"""
Reads and deletions of any number of keys, done in slices so that they do not block
other requests.
"""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
