"""
The health of a member: the conditions that it is in, and what each of them rules out.

::

    HealthMonitor --finds--> conditions --EFFECTS--> abilities --> probes, alarms,
                                                                   leadership, requests

Rules:

* `kvdb.core.node.health.health_monitor` alone decides which conditions hold.
  Everything else asks `Health` for an ability, and does not look at the disk, the
  engine or the Raft core.
* Every condition has a row in `EFFECTS`.  The table in docs/guides/troubleshooting.md
  is generated from it, and tests/core/node/health/test_health.py checks every consumer.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from attrs import define, field, frozen

from kvdb.common.names.errors import ErrorName
from kvdb.core.store.errors import Unavailable


class Condition(enum.Enum):
    """
    A way in which a member is not fully healthy.  Several can hold at once.

    Members report their conditions to each other as one bit each, in the order of this
    list.  So a new condition goes at the end.
    """

    REPLAYING = "replaying"
    """The member has just started, and has yet to fill its store by replaying its log,
    or by receiving a first entry or snapshot from a leader."""
    CATCHING_UP = "catching-up"
    """The member has yet to apply what the cluster committed before its start."""
    NO_LEADER = "no-leader"
    """The member knows no leader."""
    LEAVING = "leaving"
    """The member was removed from the cluster, and runs only until the other members
    know of its removal."""
    NO_SPACE = "no-space"
    """The disk is nearly full: new data is refused, and the remaining space is kept for
    deletions and lease renewals."""
    DISK_FULL = "disk-full"
    """The log cannot be appended to, for lack of disk space."""
    DISK_HUNG = "disk-hung"
    """A sync of the log has not returned for several election timeouts."""
    ENGINE_STALLED = "engine-stalled"
    """The storage engine has accepted no writes for several election timeouts."""
    BEHIND = "behind"
    """The cluster commits entries that this member does not apply in time."""
    STORE_DAMAGED = "store-damaged"
    """A read has found corrupt data in the store."""
    DATA_GONE = "data-gone"
    """Files of the log or the store were deleted or moved while the member ran.  It
    notices within a few ticks, or when the engine opens them, and acknowledges writes
    until then."""
    DISK_SLOW = "disk-slow"
    """A sync of the log has recently taken longer than an election timeout."""
    REFUSED = "refused"
    """The member's data directory is new, and a peer refuses the member because it
    knows an earlier one.  The member has probably lost its data."""
    HALTED = "halted"
    """The member no longer takes part in the cluster, for example after a fatal error
    or because its data has diverged, and is about to exit."""
    HELD_BACK = "held-back"
    """The member has no data, and does not found a cluster, because a member of its
    list answers for another one.  That ends when the other member accepts it or has
    been silent for some seconds, or when a leader of its own cluster sends it data."""
    JOINING = "joining"
    """The member is a learner that the leader will promote to a voter."""
    OLD_FORMAT = "old-format"
    """The member's data is from a release that it cannot run beside, and some other
    member may still run that release."""


class Ability(enum.Enum):
    """
    Something that a healthy member does, such as serving reads, and that a health
    condition, such as a full disk, can rule out.
    """

    READY = enum.auto()
    """The member reports to readiness probes that clients should be sent to it."""
    LEAD = enum.auto()
    """The member keeps its leadership instead of transferring it to a healthier one."""
    CAMPAIGN = enum.auto()
    """The member may start an election."""
    REPLICATE = enum.auto()
    """The member votes in elections, and acknowledges the leader's entries."""
    WRITE = enum.auto()
    """The member accepts writes, although it may still refuse one for lack of disk
    space (`WriteGate`)."""
    READ = enum.auto()
    """The member accepts linearizable reads."""
    STALE_READ = enum.auto()
    """The member serves reads from its local store without asking the leader."""
    CHECK_RIGHTS = enum.auto()
    """The member checks clients' permissions against its local copy of the users and
    roles, without asking the leader."""
    WATCH = enum.auto()
    """The member accepts new watches, and keeps existing ones open."""
    BACKUP = enum.auto()
    """The member sends backups and snapshots in etcd's format to clients."""
    SUSTAIN = enum.auto()
    """The member's data is intact, and it appends and applies entries, so the leader
    counts on it for a majority when it removes another member (`--rejoin`)."""


@frozen(slots=True)
class Effects:
    """
    The consequences of one health condition for a member.

    @ivar rules_out: what the member does not do while the condition holds.
    @ivar is_alarm: whether an operator has to act, so that the condition is listed as
        an alarm.
    """

    rules_out: AbstractSet[Ability]
    is_alarm: bool = False


_CANNOT_APPLY: Final = Effects(
    {Ability.READY, Ability.LEAD, Ability.CAMPAIGN, Ability.SUSTAIN}, is_alarm=True
)

EFFECTS: Final[Mapping[Condition, Effects]] = {
    # Linearizable reads and new watches wait for the replay, through the read barrier.
    Condition.REPLAYING: Effects(
        {Ability.READY, Ability.STALE_READ, Ability.CHECK_RIGHTS, Ability.BACKUP}
    ),
    Condition.CATCHING_UP: Effects({Ability.READY}),
    # Requests wait, since an election usually ends within their timeout.
    Condition.NO_LEADER: Effects({Ability.READY}),
    Condition.LEAVING: Effects({Ability.READY, Ability.LEAD, Ability.SUSTAIN}),
    # It stays ready, because the deletions that free space must reach it.
    Condition.NO_SPACE: Effects({Ability.LEAD, Ability.SUSTAIN}, is_alarm=True),
    # These three do not rule out reads, watches and backups by themselves: if the whole
    # cluster stands still, this member's data is current.  Otherwise BEHIND follows.
    Condition.DISK_FULL: _CANNOT_APPLY,
    Condition.DISK_HUNG: _CANNOT_APPLY,
    Condition.ENGINE_STALLED: _CANNOT_APPLY,
    Condition.BEHIND: Effects(
        {
            Ability.READY,
            Ability.LEAD,
            Ability.READ,
            Ability.WATCH,
            Ability.BACKUP,
            Ability.SUSTAIN,
        }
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
            Ability.SUSTAIN,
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
            Ability.SUSTAIN,
        },
        is_alarm=True,
    ),
    # It serves everything: the other members' disks may be just as slow.
    Condition.DISK_SLOW: Effects({Ability.LEAD}),
    # Its store is not the cluster's, and lacks the accounts too.  If it voted, members
    # that lost their data together would elect the leader of an empty cluster.
    Condition.REFUSED: Effects(frozenset(Ability), is_alarm=True),
    # Its data may be the reason for the halt.  It still checks permissions, so that
    # writes that have committed get their responses.
    Condition.HALTED: Effects(frozenset(Ability) - {Ability.CHECK_RIGHTS}),
    # If the other founders have elected a leader all the same, it follows that leader.
    Condition.HELD_BACK: Effects(
        frozenset(Ability) - {Ability.REPLICATE}, is_alarm=True
    ),
    # A rolling restart takes the next member down once this one is ready, and the
    # majority then needs its vote.
    Condition.JOINING: Effects({Ability.READY}),
    # `Capabilities` refuses the writes, and names the ways to upgrade.  As the leader,
    # it would leave an old member without entries.
    Condition.OLD_FORMAT: Effects({Ability.READY, Ability.LEAD}),
}
"""For each health condition, such as a full disk, what a member must not do while it
holds, and whether an operator has to act."""


def allow(conditions: Iterable[Condition], ability: Ability) -> bool:
    """Whether a member that reports these health conditions has `ability`."""
    return not any(ability in EFFECTS[one].rules_out for one in conditions)


class Fitness(enum.IntEnum):
    """How good a leader a member would be.  A greater value is better."""

    UNFIT = 0
    """As the leader, the member would keep some requests from being served."""
    BEHIND = 1
    """As the leader, the member would replicate writes, but confirm the renewals of
    leases too late."""
    SLOW = 2
    """The member would serve everything, but slowly."""
    FIT = 3


_DEGRADED: Final = {
    Condition.BEHIND: Fitness.BEHIND,
    Condition.DISK_SLOW: Fitness.SLOW,
}
"""The conditions that speak against leading without making a member `UNFIT`."""


def fitness_of(conditions: Iterable[Condition]) -> Fitness:
    """How good a leader a member in these health conditions would be."""
    against = [one for one in conditions if Ability.LEAD in EFFECTS[one].rules_out]
    return min(
        (_DEGRADED.get(one, Fitness.UNFIT) for one in against), default=Fitness.FIT
    )


class Unhealthy(Unavailable):
    """
    The request was refused without any effect, because a health condition of this
    member rules it out.
    """

    reason = ErrorName.UNHEALTHY


class Stopping(Unavailable):
    """The request was refused without any effect, because this member is stopping."""

    reason = ErrorName.STOPPING

    def __init__(
        self, detail: str = "the node is stopping", hint: str = "Ask another member."
    ) -> None:
        super().__init__(detail, hint)


@define(slots=True, eq=False)
class Health:
    """
    The current health conditions (faults) of one member, such as a full disk, and what
    the member may still do (its abilities), such as serve reads.

    @ivar conditions: the conditions that hold, each with a sentence for the operator.
    @ivar ruled_out: the abilities that the member lacks, each with the sentence of a
        condition that causes it.  It is empty while the member is healthy, which lets
        frequent requests skip the call of `require`.
    """

    conditions: Mapping[Condition, str] = field(factory=dict, init=False)
    ruled_out: Mapping[Ability, str] = field(factory=dict, init=False)

    def update(self, conditions: Mapping[Condition, str]) -> None:
        """
        Replace the member's current health conditions with `conditions`, each with its
        description, and recompute what they prevent the member from doing.
        """
        self.conditions = conditions
        # Alarms come last, so that their sentences are the ones that clients get.
        ordered = sorted(conditions, key=lambda one: EFFECTS[one].is_alarm)
        self.ruled_out = {
            ability: conditions[condition]
            for condition in ordered
            for ability in EFFECTS[condition].rules_out
        }

    def allows(self, ability: Ability) -> bool:
        """
        Whether the member may do what `ability` stands for, such as serving reads.  It
        may unless one of its current health conditions rules that out.
        """
        return ability not in self.ruled_out

    def turns_clients_away(self) -> bool:
        """
        Whether a client whose request this member refuses should connect again, so that
        a load balancer can lead it to a member that is ready.  The lack of a leader is
        no reason, or every client would reconnect at each election.
        """
        return any(
            Ability.READY in EFFECTS[one].rules_out and one is not Condition.NO_LEADER
            for one in self.conditions
        )

    def refusal(self, ability: Ability) -> Unavailable | None:
        """
        The error for a request that needs `ability`, such as serving reads, if a health
        condition of this member rules that out; otherwise None.
        """
        reason = self.ruled_out.get(ability)
        if reason is None:
            return None
        if Condition.HALTED in self.conditions:
            return Stopping()  # etcd's clients know this error by its text
        return Unhealthy(reason, "Ask another member.")

    def require(self, ability: Ability) -> None:
        """
        Check that this member is healthy enough to do what `ability` stands for, such
        as serving reads.

        @raise Unhealthy: one of its health conditions rules it out.
        @raise Stopping: that condition is `HALTED`.
        """
        if error := self.refusal(ability):
            raise error

    def names(self) -> list[str]:
        """The names of the member's current health conditions, such as `no-leader`."""
        return [condition.value for condition in self.conditions]

    def alarms(self) -> list[str]:
        """
        The description of each current health condition on which an operator has to
        act.
        """
        return [text for one, text in self.conditions.items() if EFFECTS[one].is_alarm]


def to_bits(conditions: Iterable[Condition]) -> int:
    """Encode health conditions as a bit mask, for a member's report to its peers."""
    order = list(Condition)
    return sum(1 << order.index(condition) for condition in conditions)


def from_bits(bits: int) -> list[Condition]:
    """
    Decode the bit mask of health conditions in a peer's report, ignoring the bits that
    only later releases define.
    """
    return [one for place, one in enumerate(Condition) if bits >> place & 1]
