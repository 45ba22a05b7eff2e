"""
Decides whether a write or a membership change may enter the queue of proposals.

Every check happens before the proposal is queued, so a refused client can be sure that
nothing was changed.  The policy for nearly full disks is in
`kvdb.core.node.storage.write_gate`, and the bounds of the queue are in
`kvdb.core.node.writes.proposals`.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from kvdb.core.database import NoSpace, Stopping
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_writer import LogWriter
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.node.writes.proposal import OWN, Priority
from kvdb.core.node.writes.proposals import Proposals
from kvdb.core.store.commands import Command
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import STORE_FORMAT


@frozen(slots=True, eq=False, kw_only=True)
class WriteAdmission:
    """
    Admits or refuses each new proposal of this member, and counts the refusals.

    @ivar check_capability: raises `DatabaseError` for a command that some member's
        release may be unable to apply.
    """

    store: Store
    proposals: Proposals
    writer: LogWriter
    disk: DiskHealth
    gate: WriteGate
    check_capability: Callable[[Command], None]

    def admit(
        self, command: Command | None, priority: Priority = OWN, *, is_running: bool
    ) -> int:
        """
        Admit a proposal, and return the sequence number that identifies it.

        @param command: the command to propose, or None for a membership change.
        @param priority: the queue in which it will wait.
        @param is_running: whether the node still takes part in the cluster.
        @raise DatabaseError: the proposal is refused.
        """
        if command is not None and self.store.format_version < STORE_FORMAT:
            # A member of an earlier release would stop at a command that it does not
            # know.  In the newest format every member knows every command.
            self.check_capability(command)
        if not is_running:
            self.proposals.failed["stopping"] += 1
            raise Stopping
        if self.writer.full is not None:
            # The log cannot be appended to, so not even a deletion would complete here.
            self.proposals.failed["no-space"] += 1
            raise NoSpace(
                str(self.writer.full), "Free some space, or ask another member."
            )
        # For speed, the gate is asked only while some disk is nearly full.
        if command is not None and (
            self.disk.full or self.gate.others_full or self.gate.is_tight
        ):
            try:
                self.gate.check(command)
            except NoSpace:
                self.proposals.failed["no-space"] += 1
                raise
        return self.proposals.next_sequence(priority)
