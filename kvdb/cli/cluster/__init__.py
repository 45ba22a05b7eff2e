"""
The commands for a running cluster.  `state` has `status`, `health` and `leader`, and
`members` has `member`.
"""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
