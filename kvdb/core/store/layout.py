"""
The keys under which the store keeps its records in the engine.

A `_PREFIX` begins all keys of one kind of record, and an `_END` is the first key after
them.  A `_KEY` is that of a single record.  `kvdb.core.store.pair_kinds` decodes each
kind.

Rules: these bytes are stored, so they never change; this module imports nothing of
kvdb, so that every module can use it.
"""

from typing import Final

ATTACHED_PREFIX: Final = b"a"
"""With a lease's id and a key: the key is attached to that lease."""
ATTACHED_END: Final = b"b"

MARK_PREFIX: Final = b"b"
"""With a revision: the bytes of history that were written up to it."""

EVENTS_PREFIX: Final = b"h"
"""With a revision: the events of the entry that ends there, or a part of them."""
EVENTS_END: Final = b"i"

OUTCOME_PREFIX: Final = b"i"
"""With an idempotency key: the outcome of its request."""

TOKEN_PREFIX: Final = b"j"
"""With a sequence number: an idempotency key, so that the oldest can be forgotten."""

RECORD_PREFIX: Final = b"k"
"""With a client's key: its current record."""
RECORD_END: Final = b"l"

LEASE_PREFIX: Final = b"l"
"""With an id: a lease."""
LEASE_END: Final = b"m"

SINGLE_PREFIX: Final = b"m"
"""Begins the keys of the records of which a store has only one."""
ACCOUNTS_KEY: Final = b"ma"
MEMBERSHIP_KEY: Final = b"mc"
ID_FORM_KEY: Final = b"mi"
CHECKSUM_KEY: Final = b"mih"
ALARMS_KEY: Final = b"ml"
STATE_KEY: Final = b"ms"
CLOCK_KEY: Final = b"mt"

MEMBER_PREFIX: Final = b"n"
"""With an id: a member."""
MEMBER_END: Final = b"o"

ROLE_PREFIX: Final = b"o"
"""With a name: a role."""
ROLE_END: Final = b"p"

FORMER_MEMBER_PREFIX: Final = b"r"
"""With an id: a member that was removed or replaced."""
FORMER_MEMBER_END: Final = b"s"

USER_PREFIX: Final = b"u"
"""With a name: a user."""
USER_END: Final = b"v"

REPLACED_PREFIX: Final = b"v"
"""With an escaped key and a revision: a record that was overwritten or deleted."""
REPLACED_END: Final = b"w"
