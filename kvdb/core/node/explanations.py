"""
The sentences that explain to operators and clients why a request timed out, or why the
node has stopped, and what to do about it.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.manual import manual_page
from kvdb.core.database import NoLeader, TimedOut, Unavailable
from kvdb.core.node.storage.log_writer import LogWriter
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.raft.log import AcknowledgedLost, CommittedConflict
from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import CannotRead

log = Logger(namespace="kvdb.node")

REMEDIES: Final[dict[type, str]] = {
    FileNotFoundError: (
        "If {log} was moved, put it back.  Otherwise replace this member."
    ),
    CommittedConflict: (
        "Only one can be right, so a majority of the members has lost durable data: a"
        " data directory was restored from an older copy, or a disk lost what it had"
        " confirmed.  Keep {log} and the store beside it unchanged, stop the other"
        " members, and see "
        + manual_page("guides/troubleshooting.md", "Conflicting members")
    ),
    AcknowledgedLost: (
        "{log} has lost entries that this member had acknowledged: it was restored"
        " from an older copy, or its disk lost what it had confirmed.  Start this"
        " member with its original directory; or replace it (kvdbctl member replace ID)"
    ),
}
"""Advice for the operator, by the type of the error that showed a loss of durable data.
`{log}` stands for the log's directory."""

NOT_ADDED: Final = (
    "this member waits to join: it was not added to the cluster yet, or no member"
    " reaches its peer URL"
)
"""The reason given for failed requests while this member has not joined a cluster."""
NO_LEADER: Final = "no leader is known: no majority of the members can be reached"
"""The reason given for a request that timed out while no leader was known."""
RETRY: Final = "Try again."
"""The hint for errors after which a client can safely repeat its request."""


def timeout_error(
    leader: int, store: Store, writer: LogWriter, gate: WriteGate
) -> Unavailable:
    """
    The error for a request whose time runs out now, naming the most likely cause.

    @param leader: the leader's id, or `NO_NODE` if this member knows no leader.
    """
    if writer.full is not None:
        return Unavailable(str(writer.full), RETRY)
    if not store.members:
        return Unavailable(NOT_ADDED, RETRY)
    if leader == NO_NODE:
        return NoLeader(NO_LEADER, RETRY)
    if gate.why_slow:
        return Unavailable(gate.why_slow, RETRY)
    why = f"the leader, member {leader}, did not respond in time"
    return TimedOut(why, RETRY)


def log_fatal_error(failure: Failure, log_directory: str) -> str:
    """Log the error that stops the node, and return its text with any known remedy."""
    why = str(failure.value)
    remedy = REMEDIES.get(type(failure.value))
    if failure.check(EngineError, CannotRead):  # their messages include their remedies
        log.critical("the node stops: {why}", why=why)
    elif remedy is None:
        log.failure("the node stops: {error}", failure, error=failure.value)
    else:
        why = f"{why}.  {remedy.format(log=log_directory)}"
        log.critical("the node stops: {why}", why=why)
    return why
