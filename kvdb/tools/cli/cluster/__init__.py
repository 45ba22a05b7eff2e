"""
The commands for a running cluster.  `state` has `status`, `health` and `leader`, and
`members` has `member`.
"""
