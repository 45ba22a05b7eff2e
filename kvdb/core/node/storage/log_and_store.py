"""
Log and store together, as the Raft core reads them.

The store holds the entries up to its applied index, and the log those after it.  A
crash can leave the two at different indexes, so opening them makes them consistent
again.

Rules: a store is ahead of its log only after a bootstrap, or if the log says that a
snapshot was being installed; otherwise the log was lost, and the store is refused.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from kvdb.core.raft.messages import NO_NODE, ConfState, Entry, HardState, Snapshot
from kvdb.core.raft.storage import SnapshotTemporarilyUnavailable
from kvdb.core.store.releases import FOUNDING_FORMAT
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX
from kvdb.core.wal.instance import PartsDiffer
from kvdb.core.wal.log import WriteAheadLog


class ForeignStore(PartsDiffer):
    """The contents of a store are those of another data directory than its log's."""


@frozen(slots=True)
class LogAndStore:
    """
    A member's log and store, as the Raft core reads them.  Implements `LogReader`.
    """

    log: WriteAheadLog
    store: Store

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The durable hard state, and the membership at the applied index."""
        hard_state = self.log.hard_state
        # The commit index is not written each time; what is applied was committed.
        commit = max(hard_state.commit, self.store.applied_index)
        state = HardState(hard_state.term, hard_state.vote, commit)
        return state, self.store.conf_state

    def first_index(self) -> int:
        """The index of the oldest entry that the log still holds."""
        return self.log.first_index()

    def last_index(self) -> int:
        """The index of the newest entry in the log."""
        return self.log.last_index()

    def term(self, index: int) -> int:
        """The term of the log entry at `index`."""
        return self.log.term(index)

    def entries(self, low: int, high: int, max_size: int) -> Sequence[Entry]:
        """
        The log entries from index `low` up to but excluding `high`, limited to about
        `max_size` bytes.
        """
        return self.log.entries(low, high, max_size)

    def missing_file(self) -> str | None:
        """
        The path of a file of the log or the store that was deleted or moved, or None.
        """
        return self.log.missing_file() or self.store.engines.missing_file()

    def snapshot(self) -> Snapshot:
        """
        The index, term and membership that a snapshot of the store would have now.
        """
        store = self.store
        if store.applied_index == 0:
            raise SnapshotTemporarilyUnavailable
        return Snapshot(store.applied_index, store.applied_term, store.conf_state)


def open_log_and_store(log: WriteAheadLog, store: Store) -> LogAndStore:
    """
    Make a member's Raft log and store consistent when it starts, and return them as a
    `LogAndStore`.

    The store may be ahead of the log if a crash interrupted the installation of a
    snapshot, or if the cluster was just created.  The log is then emptied, and
    continues after the store's applied index.

    @raise PartsDiffer: the log and the store are not parts of the same data directory,
        or one of them is an older copy.
    """
    check_owner(log, store)
    applied = store.applied_index
    places = f"the log in {log.directory}", f"the store in {store.engines.directory}"
    if applied + 1 < log.first_index():
        what = "is missing or an older copy" if applied else "is missing"
        raise PartsDiffer(
            f"{places[0]} begins at index {log.first_index()}, and {places[1]} ends at"
            f" {applied}: the store that belongs to the log {what}"
        )
    has_never_run = log.last_index() <= applied == BOOTSTRAP_INDEX
    if has_never_run and store.format_version == FOUNDING_FORMAT:
        # This is a founder of a new or restored cluster.  The store alone cannot tell:
        # it stays at its first index until its first flush.
        store.id_form.expect_rotation()
    if continues(log, store):
        if log.identity is not None and log.identity.installing:
            log.end_install()
        return LogAndStore(log, store)
    if not may_be_ahead(log, store):
        raise PartsDiffer(
            f"{places[1]} holds entry {applied} of term {store.applied_term}, and"
            f" {places[0]} does not (its last is {log.last_index()}): the log that"
            " belongs to the store is missing, or it is an older copy"
        )
    hard_state = log.hard_state
    vote = hard_state.vote if hard_state.term >= store.applied_term else NO_NODE
    term = max(hard_state.term, store.applied_term)
    # Entries after the store's last are gone, and with them the commit index that this
    # member knew: it gets it again from its leader.
    hard_state = HardState(term, vote, applied)
    log.reset(applied, store.applied_term, hard_state)
    return LogAndStore(log, store)


def check_owner(log: WriteAheadLog, store: Store) -> None:
    """
    Check that the store and the log belong to the same data directory.

    @raise ForeignStore: the store records a different cluster id or data directory id
        than the log.
    """
    identity = log.identity
    if identity is None or store.applied_index == 0:
        return
    member = store.members.get(identity.node_id)
    instance = 0 if member is None else member.instance_id
    if store.cluster_id == identity.cluster_id and instance in (
        0,
        identity.instance_id,
    ):
        return
    raise ForeignStore(
        f"the store in {store.engines.directory} is of cluster {store.cluster_id:016x}"
        f" and knows member {identity.node_id} as instance {instance:016x}, and the"
        f" log in {log.directory} is of cluster {identity.cluster_id:016x} and instance"
        f" {identity.instance_id:016x}: they are parts of two data directories"
    )


def continues(log: WriteAheadLog, store: Store) -> bool:
    """
    Whether the Raft log continues where the store ends: it reaches the index that the
    store applied last, and has the same term there.
    """
    applied = store.applied_index
    return applied <= log.last_index() and log.term(applied) == store.applied_term


def may_be_ahead(log: WriteAheadLog, store: Store) -> bool:
    """
    Whether `store` may legitimately be ahead of `log`: a snapshot was being installed,
    or the cluster was only just created.
    """
    if log.identity is not None and log.identity.installing:
        return True
    return log.last_index() == 0 and store.applied_index == BOOTSTRAP_INDEX
