"""The metrics of a member.  Each has a row in `table`."""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
