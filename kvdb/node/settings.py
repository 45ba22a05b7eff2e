"""
Settings of a node, with their defaults.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from kvdb.node.watches import PROGRESS_SECONDS
from kvdb.wal.log import RECENT_BYTES, SEGMENT_BYTES

NO_HISTORY: Final = -1


@frozen(slots=True, kw_only=True)
class NodeSettings:
    """
    @ivar name: of this member; empty for `member-ID`.
    @ivar tick: seconds between ticks.
    @ivar election_ticks: ticks without a leader before a follower campaigns, at least;
        the number is random, up to twice that.
    @ivar heartbeat_ticks: ticks between a leader's heartbeats.
    @ivar sync_interval: seconds for which entries may be acknowledged before they are
        synced; 0: they are synced first.
    @ivar request_timeout: seconds that a caller waits for a write or a read.
    @ivar progress_seconds: between progress notifications to a watch.
    @ivar snapshot_count: applied entries between compactions of the log.
    @ivar snapshot_bytes: the same in bytes of log, whichever comes first.
    @ivar catch_up_entries: entries kept in the log by a compaction, so that a follower
        slightly behind needs no snapshot; at most `snapshot_count`.
    @ivar catch_up_bytes: the same in bytes of log, whichever is less.
    @ivar max_log_bytes: size of the log at which writes wait for a flush.  It holds
        `catch_up_bytes`, the `snapshot_bytes` that are being flushed, and as much again
        for what is written meanwhile.
    @ivar history_revisions: number of revisions of history kept; 0: all of them, until
        a client requests a compaction; `NO_HISTORY`: none.
    @ivar history_seconds: if not 0, history is kept for this long, in place of
        `history_revisions`.
    @ivar history_bytes: the same in bytes of history, whichever is less.
    @ivar segment_bytes: size of a file of the log.
    @ivar low_space_bytes: free disk space below which there is an alarm; 0: never.
    @ivar recent_bytes: entries of the log kept in memory, in bytes.
    """

    name: str = ""
    tick: float = 0.1
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    sync_interval: float = 0.0
    request_timeout: float = 5.0
    progress_seconds: float = PROGRESS_SECONDS
    snapshot_count: int = 10_000
    snapshot_bytes: int = 48 << 20
    catch_up_entries: int = 5_000
    catch_up_bytes: int = 32 << 20
    max_log_bytes: int = 128 << 20
    history_revisions: int = 100_000
    history_seconds: float = 0.0
    history_bytes: int = 1 << 30
    segment_bytes: int = SEGMENT_BYTES
    recent_bytes: int = RECENT_BYTES
    low_space_bytes: int = 256 << 20

    @property
    def election_timeout(self) -> float:
        """The shortest time without a leader before a campaign, in seconds."""
        return self.tick * self.election_ticks
