"""
Applies `Add`: the addition of an amount to the integer in a key.

Rules: a missing key counts as 0; a refused addition changes nothing; for the history
and for watches, an addition is an ordinary put.
"""

from __future__ import annotations

import struct
from typing import Final

from kvdb.common.integers import MAX_MAGNITUDE, integer_in
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Add, GrantLease, Outcome, OutcomeStatus, Reason
from kvdb.core.store.keyspace import Keyspace
from kvdb.core.store.layout import RECORD_PREFIX

# The results of an outcome are stored and hashed as unsigned 32-bit numbers.
_SUM: Final = struct.Struct(">q")
_HALVES: Final = struct.Struct(">II")


def add(keys: Keyspace, command: Add, time_ms: int, index: int) -> Outcome:
    """Apply `command`, which is in the entry at `index`, to `keys`."""
    current = keys.current(RECORD_PREFIX + command.key)
    before = 0 if current is None else integer_in(current[RECORD.size :])
    if before is None:
        return Outcome(OutcomeStatus.REFUSED, reason=Reason.NOT_AN_INTEGER)
    total = before + command.amount
    if abs(total) > MAX_MAGNITUDE:
        return Outcome(OutcomeStatus.REFUSED, reason=Reason.SUM_OUT_OF_RANGE)
    lease = 0
    if current is not None:
        lease = RECORD.unpack_from(current)[3]
    elif command.ttl:
        lease = command.lease
        grant = GrantLease(lease, command.ttl)
        granted = keys.leases.grant(keys.batch, grant, index, is_unclaimed=True)
        if granted.status is not OutcomeStatus.DONE:
            return granted
    outcome = keys.put(command.key, b"%d" % total, lease, time_ms, current)
    outcome.results = _HALVES.unpack(_SUM.pack(total))
    return outcome


def sum_of(outcome: Outcome) -> int:
    """Return the sum in the outcome of an `Add` that was done."""
    total: int = _SUM.unpack(_HALVES.pack(*outcome.results))[0]
    return total
