"""
Validation of membership changes.

Every member calls these pure functions when it applies a change.  They depend
only on the entry and on the membership at its index.

Rules:

* a change is validated against the membership at its own index, whatever was in effect
  when it was proposed; everything else it is validated by is in the entry (`Judged`):
  which members were reachable, and how far the learner had caught up;
* the membership after such a change must be able to commit: more than half of its
  voters were reachable;
* an entry without `Judged`, from an earlier release, is validated as that release did,
  except for the form of its URL: that was checked by Python's parser, whose results
  differ between releases.  The proposer has checked it, so it is accepted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kvdb.core.raft.messages import ConfChangeType, ConfChangeV2, ConfState
from kvdb.core.store.codecs.command_codec import Judged, MemberChange
from kvdb.core.store.commands import Member, Outcome, OutcomeStatus, Reason, SetMember
from kvdb.core.store.membership.peer_urls import (
    MAX_URL_BYTES,
    is_same_place,
    url_problem,
)

CAUGHT_UP_ENTRIES: Final = 100
"""
The most entries that a learner may lack when it is promoted to a voter.  The limit must
be equal on all members, so changing it requires a new encoding of membership changes in
the log.
"""

TRANSIENT: Final = frozenset({Reason.TOO_FEW_REACHED, Reason.NOT_CAUGHT_UP})
"""
The reasons for refusing a membership change that are temporary.  A change that was
refused for one of them is validated again on a retry, even with the same idempotency
key.
"""


def refusal(
    index: int,
    change: ConfChangeV2,
    record: MemberChange,
    members: Mapping[int, Member],
    removed: Collection[int],
    conf_state: ConfState,
) -> Outcome | None:
    """
    Validate a membership change: return the outcome that refuses it, or None if it is
    valid.

    @param index: the index of the change's entry.
    @param removed: ids of former members.
    """
    if len(change.changes) != 1 or change.changes[0].node_id != record.member_id:
        return _refused(Reason.NOT_ONE_MEMBER)
    kind = change.changes[0].type
    node = record.member_id
    voters = voters_of(conf_state)
    if kind is ConfChangeType.REMOVE_NODE:
        if node not in members:
            return _refused(Reason.NO_MEMBER)
        if conf_state.voters == (node,):
            return _refused(Reason.ONLY_VOTER)
        left = voters - {node}
        return None if left == voters else _without_quorum(left, record.judged)
    if kind is ConfChangeType.ADD_LEARNER_NODE:
        return _addition_refusal(record, members, removed)
    if kind is ConfChangeType.ADD_NODE:
        if node not in conf_state.learners:
            return _refused(Reason.NO_LEARNER)
        judged = record.judged
        if judged is not None:
            behind = index - 1 - judged.match
            if behind > CAUGHT_UP_ENTRIES:
                return _refused(Reason.NOT_CAUGHT_UP, behind)
        return _without_quorum(voters | {node}, judged)
    return _refused(Reason.NOT_SUPPORTED)


def voters_of(conf_state: ConfState) -> set[int]:
    """The ids of all voters, including the outgoing voters of a joint configuration."""
    return {*conf_state.voters, *conf_state.voters_outgoing}


def can_commit(voters: set[int], reached: Iterable[int]) -> bool:
    """Whether more than half of `voters` are among `reached`."""
    return 2 * len(voters.intersection(reached)) > len(voters)


def _refused(reason: Reason, number: int = 0) -> Outcome:
    return Outcome(OutcomeStatus.REFUSED, reason=reason, number=number)


def _without_quorum(voters: set[int], judged: Judged | None) -> Outcome | None:
    """
    Refuse a membership change if no majority of `voters`, the voters after the change,
    was reachable; otherwise return None.
    """
    # Entries of earlier releases do not record who was reachable.  Those releases
    # accepted the change, so refusing it here would make members differ.
    if judged is None:
        return None
    if can_commit(voters, judged.reached):
        return None
    return _refused(Reason.TOO_FEW_REACHED, len(voters.intersection(judged.reached)))


def _addition_refusal(
    record: MemberChange, members: Mapping[int, Member], removed: Collection[int]
) -> Outcome | None:
    node, url = record.member_id, record.url
    if node in members:
        return _refused(Reason.IS_MEMBER)
    if node in removed:
        return _refused(Reason.WAS_REMOVED)
    if record.judged is not None:
        bad = url_problem(url) is not None
    else:
        # Earlier releases used Python's URL parser, whose results vary between
        # versions.  The proposer has run it, so only the portable checks remain.
        bad = len(url) > MAX_URL_BYTES or not url.isascii()
    return _refused(Reason.BAD_URL) if bad else _url_taken_refusal(node, url, members)


def _url_taken_refusal(
    node: int, url: str, members: Mapping[int, Member]
) -> Outcome | None:
    """
    Refuse `url` if another member has the same host and port; otherwise return None.
    """
    for member in members.values():
        if member.id != node and is_same_place(member.url, url):
            return _refused(Reason.URL_TAKEN, member.id)
    return None


def update_refusal(command: SetMember, members: Mapping[int, Member]) -> Outcome | None:
    """
    Validate a change of a member's URLs or name: return the outcome that refuses it if
    the member is unknown or the peer URL is invalid or taken, and otherwise None.
    """
    if command.node_id not in members:
        return _refused(Reason.NO_MEMBER)
    if not command.url:
        return None
    if url_problem(command.url) is not None:
        return _refused(Reason.BAD_URL)
    return _url_taken_refusal(command.node_id, command.url, members)


def explain(outcome: Outcome, node: int = 0, url: str = "") -> str:
    """
    A message for users that says why a membership change was refused.  The message is
    never stored.

    @param node: the member that a membership change concerns.
    @param url: the peer URL of a member that was to be added.
    """
    number = outcome.number
    texts = {
        Reason.NOT_KEPT: "it was refused when it was first requested",
        Reason.OTHER_REQUEST: "the Idempotency-Key was used for another request",
        Reason.OTHER_DIRECTORY: f"member {node} has another data directory",
        Reason.NOT_ONE_MEMBER: "a change must concern exactly one member",
        Reason.NOT_SUPPORTED: "a change of that kind is not supported",
        Reason.NO_MEMBER: f"member {node} is not in the cluster",
        Reason.ONLY_VOTER: f"member {node} is the only voter, and cannot be removed",
        Reason.IS_MEMBER: f"member {node} is already in the cluster",
        Reason.WAS_REMOVED: f"member {node} was removed, and ids are not reused",
        Reason.BAD_URL: url_problem(url) or f"{url} is not a peer URL",
        Reason.URL_TAKEN: f"{url} is the URL of member {number}",
        Reason.NO_LEARNER: f"member {node} is not a learner",
        Reason.TOO_FEW_REACHED: (
            "too few of the voters after this change are reachable"
            f" ({number}): the cluster would lose its quorum"
        ),
        Reason.NOT_CAUGHT_UP: f"member {node} is {number} entries behind",
    }
    return texts[outcome.reason]
