"""
The health of a member: the conditions that it is in, and what each of them rules out.

::

    HealthMonitor --finds--> conditions --EFFECTS--> abilities --> probes, alarms,
                                                                   leadership, requests

Rules:

* `kvdb.node.health_monitor` alone decides which conditions hold.  Everything else asks
  `Health` for an ability, and does not look at the disk, the engine or the Raft core.
* Every condition has a row in `EFFECTS`.  docs/using/guarantees.md shows the same
  table, and tests/node/test_health.py checks it against every consumer.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from attrs import define, field, frozen

from kvdb.store.errors import Unavailable


class Condition(enum.Enum):
    """
    A way in which a member is not fully healthy.  Several can hold at once.

    Members report their conditions to each other as one bit each, in the order of this
    list.  So a new condition goes at the end.
    """

    REPLAYING = "replaying"
    """The store has not been filled again from the log, or by a first snapshot."""
    CATCHING_UP = "catching-up"
    """The member has yet to apply what the cluster committed before its start."""
    NO_LEADER = "no-leader"
    """The member knows no leader."""
    LEAVING = "leaving"
    """The member was removed, and runs only until the others know it."""
    NO_SPACE = "no-space"
    """The disk has only its reserve left, which is kept for deletions and renewals."""
    DISK_FULL = "disk-full"
    """The log cannot be appended to, for lack of disk space."""
    DISK_HUNG = "disk-hung"
    """A sync of the log has not returned for an election timeout."""
    ENGINE_STALLED = "engine-stalled"
    """The storage engine has accepted no writes for several election timeouts."""
    BEHIND = "behind"
    """The cluster commits entries that this member does not apply in time."""
    STORE_DAMAGED = "store-damaged"
    """A read has found corrupt data in the store."""
    DATA_GONE = "data-gone"
    """Files of the log or the store were deleted or moved while the member ran."""


class Ability(enum.Enum):
    """Something that a healthy member does, and that a condition can rule out."""

    READY = enum.auto()
    """Tell probes that clients should be sent here."""
    LEAD = enum.auto()
    """Keep leadership although a healthier member could take it."""
    CAMPAIGN = enum.auto()
    """Start an election."""
    REPLICATE = enum.auto()
    """Vote, and acknowledge entries."""
    WRITE = enum.auto()
    """Accept writes.  Free space is checked for each write, by `WriteGate`."""
    READ = enum.auto()
    """Accept linearizable reads."""
    STALE_READ = enum.auto()
    """Answer from the local store without asking the leader."""
    CHECK_RIGHTS = enum.auto()
    """Check permissions by the local accounts without asking the leader."""
    WATCH = enum.auto()
    """Keep watches open."""
    BACKUP = enum.auto()
    """Send a backup or an etcd snapshot."""


@frozen(slots=True)
class Effects:
    """
    What follows from a condition.

    @ivar rules_out: what the member does not do while the condition holds.
    @ivar is_alarm: whether an operator has to act, so that it is listed as an alarm.
    """

    rules_out: AbstractSet[Ability]
    is_alarm: bool = False


_CANNOT_APPLY: Final = Effects(
    {Ability.READY, Ability.LEAD, Ability.CAMPAIGN}, is_alarm=True
)

EFFECTS: Final[Mapping[Condition, Effects]] = {
    # Linearizable reads and new watches wait for the replay, through the read barrier.
    Condition.REPLAYING: Effects(
        {Ability.READY, Ability.STALE_READ, Ability.CHECK_RIGHTS, Ability.BACKUP}
    ),
    Condition.CATCHING_UP: Effects({Ability.READY}),
    # Requests wait, since an election usually ends within their timeout.
    Condition.NO_LEADER: Effects({Ability.READY}),
    Condition.LEAVING: Effects({Ability.READY, Ability.LEAD}),
    # It stays ready, because the deletions that free space must reach it.
    Condition.NO_SPACE: Effects({Ability.LEAD}, is_alarm=True),
    # These three do not rule out reads, watches and backups by themselves: if the whole
    # cluster stands still, this member's data is current.  Otherwise BEHIND follows.
    Condition.DISK_FULL: _CANNOT_APPLY,
    Condition.DISK_HUNG: _CANNOT_APPLY,
    Condition.ENGINE_STALLED: _CANNOT_APPLY,
    Condition.BEHIND: Effects(
        {Ability.READY, Ability.READ, Ability.WATCH, Ability.BACKUP}
    ),
    # Its log is intact, so it still counts for the majority.  It may campaign, since it
    # can be the only member whose log is long enough to win.
    Condition.STORE_DAMAGED: Effects(
        {
            Ability.READY,
            Ability.LEAD,
            Ability.WRITE,
            Ability.READ,
            Ability.STALE_READ,
            Ability.WATCH,
            Ability.BACKUP,
        },
        is_alarm=True,
    ),
    # It keeps running, as its open files may be the last copy of the data.
    Condition.DATA_GONE: Effects(
        {
            Ability.READY,
            Ability.LEAD,
            Ability.CAMPAIGN,
            Ability.REPLICATE,
            Ability.WRITE,
            Ability.READ,
            Ability.WATCH,
        },
        is_alarm=True,
    ),
}


class Unhealthy(Unavailable):
    """Nothing was done: a condition of this member rules the request out."""


@define(slots=True, eq=False)
class Health:
    """
    The conditions of one member, and the abilities that follow from them.

    @ivar conditions: those that hold, each with a sentence for the operator.
    @ivar ruled_out: the abilities that the member lacks, each with the sentence of a
        condition that causes it.  It is empty while the member is healthy, which lets
        frequent requests skip the call of `require`.
    """

    conditions: Mapping[Condition, str] = field(factory=dict, init=False)
    ruled_out: Mapping[Ability, str] = field(factory=dict, init=False)

    def update(self, conditions: Mapping[Condition, str]) -> None:
        """Replace the conditions."""
        self.conditions = conditions
        # Alarms come last, so that their sentences are the ones that clients get.
        ordered = sorted(conditions, key=lambda one: EFFECTS[one].is_alarm)
        self.ruled_out = {
            ability: conditions[condition]
            for condition in ordered
            for ability in EFFECTS[condition].rules_out
        }

    def allows(self, ability: Ability) -> bool:
        """Whether no condition rules `ability` out."""
        return ability not in self.ruled_out

    def refusal(self, ability: Ability) -> Unhealthy | None:
        """The error for a request that needs `ability`; None if it can be served."""
        reason = self.ruled_out.get(ability)
        return None if reason is None else Unhealthy(reason, "Ask another member.")

    def require(self, ability: Ability) -> None:
        """
        Check that this member has `ability`.

        @raise Unhealthy: a condition rules it out.
        """
        if error := self.refusal(ability):
            raise error

    def names(self) -> list[str]:
        """The names of the conditions that hold."""
        return [condition.value for condition in self.conditions]

    def alarms(self) -> list[str]:
        """The sentences of the conditions on which an operator has to act."""
        return [text for one, text in self.conditions.items() if EFFECTS[one].is_alarm]


def to_bits(conditions: Iterable[Condition]) -> int:
    """Encode conditions for a member's report."""
    order = list(Condition)
    return sum(1 << order.index(condition) for condition in conditions)


def from_bits(bits: int) -> list[Condition]:
    """Decode the conditions in a report; those of later releases are left out."""
    return [one for place, one in enumerate(Condition) if bits >> place & 1]
