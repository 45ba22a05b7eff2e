"""
The first entry in the log of a restored or recovered cluster, which advances the
revision to the leader's clock (`kvdb.core.store.restored_revisions`).

The command takes the place of the empty entry with which a leader begins its term.  So
Raft itself ensures that no write precedes it, and that linearizable reads wait for it.

Rules:

* only a leader whose log has no entry adds it.  A later leader either has that entry,
  or replaces it by its own before it is committed, so the revision advances once;
* a cluster that an earlier release has led is thus left as it is.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen
from twisted.logger import Logger

from kvdb.common.recorded_times import exact_utc
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import AdvanceRevision
from kvdb.core.store.restored_revisions import clock_revision, revision_without_clock
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX

log = Logger(namespace="kvdb.node")


@frozen(slots=True, kw_only=True)
class FirstEntry:
    """
    Decides what the entry contains with which this member begins a term as the leader.

    @ivar is_restored: whether a restore or a recovery has created this member's data.
    @ivar time_of_day: returns the seconds since 1970.
    """

    store: Store
    is_restored: bool
    time_of_day: Callable[[], float]

    def data(self, last_index: int) -> bytes:
        """The data of that entry, if the leader's log ends at `last_index`."""
        if not self.is_restored or last_index != BOOTSTRAP_INDEX:
            return b""
        initial, time_ms = self.store.revision, time_ms_of(self.time_of_day())
        revision = clock_revision(initial, time_ms)
        if revision is None:
            revision = revision_without_clock(initial)
            log.warn(
                "advancing the restored cluster's revision from {initial} to"
                " {revision}, and not to the clock, which says {time}: this clock is"
                " wrong, or the revision was already ahead of it.  A second restore"
                " could reuse revisions",
                initial=initial,
                revision=revision,
                time=exact_utc(time_ms),
            )
        else:
            log.info(
                "advancing the restored cluster's revision to {revision}",
                revision=revision,
            )
        # No client waits for the outcome, so the command belongs to no session.
        return join_commands([encode_command(0, 0, time_ms, AdvanceRevision(revision))])
