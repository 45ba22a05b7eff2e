"""
Putting membership changes into effect.

A membership change takes effect when it is applied, not when it is appended, and only
one may be pending at a time: see `pending_conf_index` of `Raft`.
"""

from __future__ import annotations

from kvdb.core.raft.confchange import Change, Changer, as_v2
from kvdb.core.raft.messages import NO_NODE, ConfState, Role
from kvdb.core.raft.progress import ProgressMap
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.read_index import answer_confirmed_reads, release_postponed_reads
from kvdb.core.raft.replication import broadcast_append, maybe_commit, send_append
from kvdb.core.raft.tracker import Configuration, describe_members


def apply_conf_change(raft: Raft, change: Change) -> ConfState:
    """
    Apply a committed membership change, and return the new membership.

    @raise ConfChangeError: the change is invalid for the current configuration.
    """
    changer = Changer(raft.tracker, raft.log.last_index())
    return switch_to(raft, *changer.change(as_v2(change)))


def switch_to(
    raft: Raft, configuration: Configuration, progress: ProgressMap
) -> ConfState:
    """Put `configuration` into effect, and return it as stored in snapshots."""
    raft.tracker.install(configuration, progress)
    raft.logger.debug(
        "member %d now has the membership: %s", raft.id, describe_members(configuration)
    )
    state = configuration.conf_state()
    own = raft.tracker.progress.get(raft.id)
    raft.is_learner = own is not None and own.is_learner
    if raft.role is not Role.LEADER:
        return state
    if own is None or own.is_learner:
        # It leads until the change is committed (paper, section 6), and then steps down
        # if configured to.  Otherwise it leads, without a vote, until another member is
        # elected.
        if raft.config.step_down_on_removal:
            raft.become_follower(raft.term, NO_NODE)
        return state
    if not state.voters:
        return state
    if maybe_commit(raft):
        # A smaller quorum may have committed more than the previous one.
        release_postponed_reads(raft)
        broadcast_append(raft)
    else:
        for node in raft.tracker.progress:
            if node != raft.id:
                send_append(raft, node, send_if_empty=False)
    # The members whose responses the pending reads wait for may be gone.
    answer_confirmed_reads(raft)
    if raft.transferee != NO_NODE and raft.transferee not in configuration.voters:
        raft.transferee = NO_NODE
    return state
