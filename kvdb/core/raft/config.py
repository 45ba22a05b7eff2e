"""
Configuration and errors of the Raft core.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from attrs import Factory, define

from kvdb.core.raft.logger import RaftLogger, SilentLogger
from kvdb.core.raft.messages import NO_LIMIT
from kvdb.core.raft.readonly import ReadOnlyOption


class ProposalDropped(Exception):
    """
    A proposal was not appended: there is no leader, or the leader accepts no proposals
    now.
    """

    def __str__(self) -> str:
        return "no leader accepts the proposal now"


class PeerNotFound(Exception):
    """A Raft response came from a sender that is not a member of the cluster."""

    def __str__(self) -> str:
        return "the response comes from outside the cluster"


class LocalMessage(Exception):
    """A type of message that is internal to a member arrived from the network."""

    def __str__(self) -> str:
        return "a member's internal message arrived from the network"


def _silent() -> RaftLogger:
    return SilentLogger()


@define(slots=True, kw_only=True)
class Config:
    """
    The settings of one member's Raft core.

    @ivar election_tick: minimum ticks without a leader before a follower campaigns; the
        timeout is random between this and twice as many.
    @ivar heartbeat_tick: ticks between a leader's heartbeats.
    @ivar applied: the last index that the store has already applied.
    @ivar async_storage_writes: request log writes and applies by messages to local
        threads, see `kvdb.core.raft.rawnode`.
    @ivar max_size_per_msg: limit on the entries in one append message, in bytes.
    @ivar max_size_per_probe: limit on the entries in an append to a member that is
        being probed, in bytes; 0 to use `max_size_per_msg`.  Unlike that limit, this
        one also holds for a single entry.
    @ivar max_committed_size_per_ready: limit on the entries handed out to be applied
        and not yet applied, in bytes; 0 to use `max_size_per_msg`.
    @ivar max_uncommitted_entries_size: limit on the data that a leader has accepted and
        not yet applied, in bytes; 0 for no limit.
    @ivar max_inflight_msgs: limit on unacknowledged append messages per member.
    @ivar max_inflight_bytes: limit on the entry data sent to one member and not yet
        acknowledged, in bytes; 0 for no limit.
    @ivar check_quorum: a leader that does not hear from a quorum steps down, and
        members that hear from a leader ignore vote requests.
    @ivar pre_vote: hold a pre-vote before raising the term (thesis, section 9.6).
    @ivar minimal_read_quorum: confirm a read with as few messages as a quorum needs,
        see `kvdb.core.raft.read_index`.  Otherwise each read sends every member a
        heartbeat.
    @ivar disable_conf_change_validation: accept any membership change; the application
        has its own rules.
    @ivar step_down_on_removal: a leader that is no longer a voter steps down.
    @ivar random: source of the random election timeouts.
    @ivar first_entry_data: given the last index of a new leader's log, returns the data
        of the entry with which it begins its term.  By default that entry is empty.
    """

    id: int
    election_tick: int
    heartbeat_tick: int
    random: random.Random
    applied: int = 0
    async_storage_writes: bool = False
    max_size_per_msg: int = NO_LIMIT
    max_size_per_probe: int = 0
    max_committed_size_per_ready: int = 0
    max_uncommitted_entries_size: int = 0
    max_inflight_msgs: int = 256
    max_inflight_bytes: int = 0
    check_quorum: bool = False
    pre_vote: bool = False
    read_only_option: ReadOnlyOption = ReadOnlyOption.SAFE
    minimal_read_quorum: bool = False
    disable_proposal_forwarding: bool = False
    disable_conf_change_validation: bool = False
    step_down_on_removal: bool = False
    logger: RaftLogger = Factory(_silent)
    first_entry_data: Callable[[int], bytes] = lambda last_index: b""

    def validate(self) -> None:
        """
        Check that the settings are valid and consistent.

        @raise ValueError: the settings are invalid or contradictory.
        """
        if self.id <= 0:
            raise ValueError(f"id must be above 0, not {self.id}")
        if self.heartbeat_tick <= 0:
            raise ValueError("heartbeat_tick must be above 0")
        if self.election_tick <= self.heartbeat_tick:
            raise ValueError("election_tick must be above heartbeat_tick")
        if self.max_inflight_msgs <= 0:
            raise ValueError("max_inflight_msgs must be above 0")
        if (
            self.read_only_option is ReadOnlyOption.LEASE_BASED
            and not self.check_quorum
        ):
            raise ValueError("lease-based reads require check_quorum")
