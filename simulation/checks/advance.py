"""
Checks how a restored cluster advances its revision.

* The advance is applied with the first entry, and before any write.
* It happens once, to the same revision on every member.
* That revision is a time between the restore and the present.  If the clocks are far
  off, it lies `REVISION_STEP` above the initial revision instead.
"""

from __future__ import annotations

from attrs import define, field

from kvdb.common.key_range import ALL_KEYS
from kvdb.core.store.commands import REVISION_STEP
from kvdb.core.store.restored_revisions import CLOCK_START, EPOCH_MS, REVISIONS_PER_MS
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX
from simulation.checks.linearizability import Violation
from simulation.checks.restores import MAX_KEYS
from simulation.machine import Machine


@define(slots=True, eq=False)
class Advance:
    """
    Observes the members of one restored cluster.

    @ivar initial: the revision at which it was restored.
    @ivar restored_at: the seconds since 1970 of the restore; None if the members'
        clocks are too far off to be used.
    @ivar revision: the revision to which it has advanced; 0 until then.
    """

    initial: int
    restored_at: float | None
    revision: int = field(default=0, init=False)

    def look(self, machine: Machine) -> None:
        """
        Check the store of `machine`.  Call it after each of the machine's events.

        @raise Violation: a rule does not hold.
        """
        if machine.node is None or machine.node.store.applied_index <= BOOTSTRAP_INDEX:
            return
        store = machine.node.store
        if not self.revision:
            self._check_first(store, machine.time_of_day())
            self.revision = store.advanced_to
        # A member that has restarted or got a snapshot may not have seen the jump.
        is_same = store.advanced_to in (0, self.revision)
        if not is_same or store.compacted_revision < self.revision:
            raise Violation(
                f"restored member {machine.node_id} is at revision {store.revision},"
                f" after a jump to {store.advanced_to} instead of {self.revision}"
            )

    def _check_first(self, store: Store, now: float) -> None:
        revision = store.advanced_to
        if self.restored_at is None:
            is_right = revision == self.initial + REVISION_STEP
        else:
            seconds = ((revision - CLOCK_START) / REVISIONS_PER_MS + EPOCH_MS) / 1000
            is_right = self.restored_at - 0.002 <= seconds <= now + 0.002
        if not is_right:
            raise Violation(
                f"a cluster that was restored at revision {self.initial} and time"
                f" {self.restored_at} has advanced to {revision}"
            )
        for key, record in store.range(ALL_KEYS, MAX_KEYS):
            if self.initial < record.mod_revision <= revision:
                raise Violation(f"{key!r} was written before the revision advanced")
