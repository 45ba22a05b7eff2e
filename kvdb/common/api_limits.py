"""The limits that both the members and their clients check."""

from typing import Final

MAX_REVISION: Final = 2**63 - 1
"""The highest revision, which etcd's API holds in a signed 64-bit number."""

MAX_MEMBER_ID: Final = 2**63 - 1
"""The highest id that a member can be given."""

MAX_TTL: Final = 9_000_000_000
"""The longest time to live of a lease, in seconds. etcd has the same limit."""

ROUTINE_WAIT_SECONDS: Final = 0.25
"""The longest time for which a routine renewal waits to share a commit with others."""

CONFIRM_STEP_MS: Final = 500
"""The shortest period of a watch's confirmations, of which all are multiples."""

MAX_VALUE_BYTES: Final = 8 << 20
"""
The upper limit of `--max-value-bytes`.  A value must fit into a log entry, which has at
most 16 MiB.
"""

MAX_TOP_DEPTH: Final = 4
"""The most parts, separated by slashes, of a prefix whose requests `top` counts."""

MAX_TOP_ITEMS: Final = 100
"""The most prefixes, clients or watchers that `GET /_/top` lists."""
