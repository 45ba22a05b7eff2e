"""
Reads and deletions of any number of keys, done in slices so that they do not block
other requests.
"""
