"""
Alarms that clients have activated (etcd's alarm `NOSPACE`).  While an alarm is active,
keys can be deleted but not set.

======  ======================================================================
``ml``  the members for which it is active, as clients named them (8 bytes each)
======  ======================================================================
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import define, field

from kvdb.core.store.commands import Outcome, OutcomeStatus, Reason, SetAlarm
from kvdb.core.store.engine.base import Engine
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import ALARMS_KEY

MAX_ALARMS: Final = 1000
"""
The maximum number of active alarms.  The limit must be equal on all members, so
changing it requires a new store format.
"""


def decode_alarms(data: bytes) -> tuple[int, ...]:
    """Decode the ids of the members for which the alarm `NOSPACE` is active."""
    return struct.unpack(f">{len(data) // 8}Q", data)


@define(slots=True, eq=False)
class AlarmTable:
    """
    The active `NOSPACE` alarms, kept in memory and written through to the engine.

    @ivar active: the ids of the members with an alarm, in order of activation.
    """

    active: dict[int, None] = field(factory=dict)

    @classmethod
    def load(cls, engine: Engine) -> AlarmTable:
        """Load the alarms from an engine."""
        return cls(dict.fromkeys(decode_alarms(engine.get(ALARMS_KEY) or b"")))

    def set(self, batch: WriteBatch, command: SetAlarm) -> Outcome:
        """
        Activate or deactivate etcd's alarm `NOSPACE` for the member that `command`
        names.
        """
        is_active = command.member_id in self.active
        if is_active == command.is_active:
            return Outcome(OutcomeStatus.NOT_FOUND)
        if not command.is_active:
            del self.active[command.member_id]
        elif len(self.active) >= MAX_ALARMS:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.TOO_MANY_ALARMS)
        else:
            self.active[command.member_id] = None
        batch.changes[ALARMS_KEY] = struct.pack(f">{len(self.active)}Q", *self.active)
        return Outcome(OutcomeStatus.DONE)
