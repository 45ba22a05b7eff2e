"""The log of a member's process: its events, their queue, and their destinations."""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
