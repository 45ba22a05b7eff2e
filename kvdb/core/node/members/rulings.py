"""
The cases by which a member rules on the data directory of a process with `--rejoin`.

::

    the request, and what this member knows --> Facts --CASES--> Case --> Ruling

Rules:

* The first case that applies counts.  tests/core/node/members/test_rulings.py checks
  each of the `CASES`.
* A process is told to give up data only if the cluster has recorded each instance id in
  its directory for that peer URL.
* Nothing here changes anything: `kvdb.core.node.members.replacements` acts on the
  ruling.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from attrs import frozen

from kvdb.core.peer.handshake import NO_CLUSTER, MemberIdentity
from kvdb.core.peer.rejoining import RejoinRequest, Ruling
from kvdb.core.store.commands import Member
from kvdb.core.store.membership.replacements import Replacement
from kvdb.core.wal.starts import NO_INSTANCE


@frozen(slots=True, kw_only=True)
class Facts:
    """
    A process's request, and what the member that rules on it knows.

    @ivar cluster_id: the id of the ruling member's cluster.
    @ivar has_own_data: whether the ruling member runs, and has its cluster's data.
    @ivar is_current: whether it is the leader, and has applied all earlier terms.
    @ivar is_abandoned: whether an operator has named the directory with `--lost`.
    @ivar knows_removal: whether the member id in the directory is a removed one.
    @ivar is_recognized: whether the directory is that of a present member, and not an
        older copy of it.
    @ivar member: the member at the process's peer URL, if there is one.
    @ivar known_instance: the instance id that is recorded or was met for `member`.
    @ivar replacements: the earlier replacements at that peer URL.
    """

    request: RejoinRequest
    cluster_id: int
    has_own_data: bool
    is_current: bool
    is_abandoned: bool
    knows_removal: bool
    is_recognized: bool
    member: Member | None
    known_instance: int
    replacements: Sequence[Replacement]

    @property
    def process(self) -> MemberIdentity:
        """The ids in the directory of the process that asks."""
        return self.request.identity

    @property
    def is_same_cluster(self) -> bool:
        """Whether the directory has the id of the ruling member's cluster."""
        return self.process.cluster_id == self.cluster_id

    @property
    def has_unrecorded_data(self) -> bool:
        """Whether the directory has data that is not recorded for its peer URL."""
        holders = (*self.replacements, self.member)
        recorded = {one.instance_id for one in holders if one is not None}
        found = self.request.instance_ids
        return self.request.has_data and not (found and found <= recorded)

    @property
    def is_at_unmet_voter(self) -> bool:
        """Whether the member at the peer URL is a voter that has never been met."""
        is_voter = self.member is not None and not self.member.learner
        return is_voter and self.known_instance == NO_INSTANCE

    @property
    def is_at_unmet_learner(self) -> bool:
        """Whether the member at the peer URL is a learner that has never been met."""
        is_learner = self.member is not None and self.member.learner
        return is_learner and self.known_instance == NO_INSTANCE

    @property
    def was_learning_its_id(self) -> bool:
        """Whether this directory was met as a learner's, but has recorded no id."""
        return (
            self.member is not None
            and self.member.learner
            and self.known_instance == self.process.instance_id
            and not (self.process.node_id or self.request.has_data)
        )


@frozen(slots=True)
class Case:
    """
    One row of the table of rulings.

    @ivar meaning: when the case applies, as a sentence.
    """

    name: str
    ruling: Ruling
    meaning: str
    applies: Callable[[Facts], bool]


CONFLICT: Final = Case(
    "conflict",
    Ruling.AS_USUAL,
    "Other members have contradicted entries that are committed in the directory.",
    lambda facts: facts.request.has_conflict,
)

CASES: Final = (
    Case(
        "abandoned",
        Ruling.AS_USUAL,
        "An operator has named the directory's member with `--lost` in a recovery.",
        lambda facts: facts.is_abandoned,
    ),
    Case(
        "no data to judge by",
        Ruling.UNKNOWN,
        "The member that is asked has no data itself, or is stopping.",
        lambda facts: not facts.has_own_data,
    ),
    CONFLICT,
    # Any other ruling would keep the process down for good.
    Case(
        "unknown removal",
        Ruling.UNKNOWN,
        "The directory says that its member was removed, and the member that is asked"
        " does not know of that.",
        lambda facts: (
            facts.request.is_removed
            and not (facts.is_same_cluster and facts.knows_removal)
        ),
    ),
    Case(
        "intact",
        Ruling.AS_USUAL,
        "The directory is a member's and is no older copy, and its process has found no"
        " damage.",
        lambda facts: (
            facts.is_recognized
            and not (facts.request.has_data and facts.request.ticket)
        ),
    ),
    # The next case ends a process that asks to be replaced, so it must not come from a
    # member that may only lack the record yet.
    Case(
        "perhaps unrecorded",
        Ruling.UNKNOWN,
        "A process with unrecorded data asks to be replaced, and the member that is"
        " asked is not a leader that has caught up.",
        lambda facts: (
            facts.has_unrecorded_data
            and bool(facts.request.ticket)
            and not (facts.is_current or facts.request.is_removed)
        ),
    ),
    Case(
        "unrecorded",
        Ruling.AS_USUAL,
        "The directory has data that the cluster has not recorded for this peer URL,"
        " such as another member's or another cluster's.",
        lambda facts: facts.has_unrecorded_data,
    ),
    Case(
        "successor due",
        Ruling.LOST,
        "The leader has removed the member at this peer URL, and has yet to add its"
        " successor.",
        lambda facts: (
            facts.member is None
            and any(not one.successor for one in facts.replacements)
        ),
    ),
    Case(
        "no member",
        Ruling.AS_USUAL,
        "The cluster has no member at this peer URL, as after `member remove`.",
        lambda facts: facts.member is None,
    ),
    # A restored cluster has another id than its members' options give, so an empty one
    # of them cannot found it.
    Case(
        "late founder",
        Ruling.AS_USUAL,
        "The voter at this peer URL has never been met, and the process would found or"
        " join this very cluster.",
        lambda facts: (
            facts.is_at_unmet_voter
            and facts.process.cluster_id in (facts.cluster_id, NO_CLUSTER)
        ),
    ),
    # Another member may have met that directory already, and hold the learner to it.
    Case(
        "just joined",
        Ruling.AS_USUAL,
        "The directory has just taken the id of the new learner at this peer URL.",
        lambda facts: (
            facts.member is not None
            and facts.is_at_unmet_learner
            and facts.is_same_cluster
            and facts.process.node_id == facts.member.id
        ),
    ),
    Case(
        "vacant",
        Ruling.JOIN,
        "A new learner at this peer URL awaits its process.",
        lambda facts: facts.is_at_unmet_learner or facts.was_learning_its_id,
    ),
    Case(
        "lost",
        Ruling.LOST,
        "In any other case, the directory is empty, damaged, an older copy, or that of"
        " an earlier member at this peer URL.",
        lambda facts: True,
    ),
)
"""The cases, in the order in which they are tried."""


def case_of(facts: Facts) -> Case:
    """Return the first of the `CASES` that applies."""
    return next(case for case in CASES if case.applies(facts))
