"""
Messages between members, and the state that a member stores.

Plain data without behaviour, used by all layers.  Names and meanings are those of the
Raft paper (Ongaro and Ousterhout, 2014) and of etcd's raft library, whose data-driven
tests also run against this core.

Rules:

* An `Entry`, a `Snapshot` and a `ConfState` are never changed once made.
* Node ids, terms and indexes are unsigned 64-bit integers; 0 means "none".
* The two highest ids are not members: they address the local threads that write the log
  and apply entries, see `APPEND_THREAD`.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final, NamedTuple

from attrs import Factory, define, field, frozen

NO_NODE: Final = 0
"""The member id that means "nobody": the leader is unknown, or no vote was cast."""

NO_LIMIT: Final = 2**64 - 1
"""The value of a size limit in bytes that means "unlimited"."""

APPEND_THREAD: Final = 2**64 - 1
"""The pseudo member id to which the core addresses requests to write the log."""

APPLY_THREAD: Final = 2**64 - 2
"""The pseudo member id to which the core addresses requests to apply entries."""

ENTRY_OVERHEAD: Final = 24
"""Bytes that an entry counts toward size limits in addition to its data."""


class EntryType(enum.IntEnum):
    """The type of an entry's data; the values are those on disk and on the wire."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


class Role(enum.IntEnum):
    """A member's role in the current term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


class MessageType(enum.IntEnum):
    """
    The types of Raft messages.  The values are the numbers sent on the wire.

    HUP, BEAT, CHECK_QUORUM, UNREACHABLE, SNAP_STATUS and the STORAGE ones never leave
    the node.  CALL and CALL_RESP only share the transport with Raft's messages, and
    never reach the core (`kvdb.core.node.leader_calls`).
    """

    HUP = 0
    BEAT = 1
    PROP = 2
    APP = 3
    APP_RESP = 4
    VOTE = 5
    VOTE_RESP = 6
    SNAP = 7
    HEARTBEAT = 8
    HEARTBEAT_RESP = 9
    UNREACHABLE = 10
    SNAP_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESP = 16
    PRE_VOTE = 17
    PRE_VOTE_RESP = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESP = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESP = 22
    FORGET_LEADER = 23
    CALL = 64
    CALL_RESP = 65


@define(eq=True, slots=True)
class Entry:
    """
    One entry of the Raft log.

    @ivar data: the proposed data; empty for a new leader's first entry.
    @ivar encoded: the encoded form, cached by the layers that encode entries, so that
        this is done once for all disks and peers; the core does not read it.
    @ivar size: the bytes that the entry counts toward size limits.
    """

    term: int
    index: int
    type: EntryType = EntryType.NORMAL
    data: bytes = b""
    encoded: bytes | None = field(default=None, eq=False, repr=False)
    size: int = field(init=False, eq=False, repr=False)

    def __init__(
        self,
        term: int,
        index: int,
        type: EntryType = EntryType.NORMAL,
        data: bytes = b"",
        encoded: bytes | None = None,
    ) -> None:
        self.term, self.index, self.type = term, index, type
        self.data, self.encoded = data, encoded
        self.size = len(data) + ENTRY_OVERHEAD


@frozen(slots=True)
class ConfState:
    """The membership as stored in a snapshot.  Ids are sorted."""

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


@frozen(slots=True)
class Snapshot:
    """
    A point in the log up to which entries are replaced by applied state.

    @ivar data: opaque to the core; kvdb leaves it empty and streams the state
        separately.
    """

    index: int = 0
    term: int = 0
    conf_state: ConfState = ConfState()
    data: bytes = b""


class HardState(NamedTuple):
    """
    The Raft state that a member stores on disk: its term, its vote and its commit index
    (paper, figure 2).
    """

    term: int = 0
    vote: int = NO_NODE
    commit: int = 0


@frozen(slots=True)
class SoftState:
    """
    The Raft state that is not stored on disk: the known leader and the member's role.
    """

    leader: int = NO_NODE
    role: Role = Role.FOLLOWER


@define(eq=True, slots=True)
class Message:
    """
    One message between members, or between a member and its local threads.

    @ivar to: the receiver's id.
    @ivar from_: the sender's id.
    @ivar log_term: the term of the entry at `index`.  In a READ_INDEX request, the term
        in which `from_` sent it, or 0.
    @ivar commit: the sender's commit index.
    @ivar vote: only to the append thread: part of the hard state to write.
    @ivar reject_hint: where the receiver's log may match the sender's.
    @ivar context: opaque bytes that the response returns.
    @ivar responses: messages to deliver once the requested work is done.
    """

    type: MessageType
    to: int = NO_NODE
    from_: int = NO_NODE
    term: int = 0
    log_term: int = 0
    index: int = 0
    commit: int = 0
    vote: int = NO_NODE
    reject: bool = False
    reject_hint: int = 0
    entries: Sequence[Entry] = ()
    snapshot: Snapshot | None = None
    context: bytes = b""
    responses: Sequence[Message] = ()


@frozen(slots=True)
class ReadState:
    """
    The response to a read-index request: once the entry at `index` is applied, a local
    read is linearizable (thesis, section 6.4).
    """

    index: int
    context: bytes


@define(slots=True)
class Ready:
    """
    Work requested by the core, to be done in this order: make `hard_state`, `entries`
    and `snapshot` durable (synced, if `must_sync`), send `messages`, apply
    `committed_entries`.  With asynchronous storage writes, the first and the last step
    are requested by messages to `APPEND_THREAD` and `APPLY_THREAD`, and these fields
    only show their content.
    """

    soft_state: SoftState | None = None
    hard_state: HardState | None = None
    read_states: Sequence[ReadState] = ()
    entries: Sequence[Entry] = ()
    snapshot: Snapshot | None = None
    committed_entries: Sequence[Entry] = ()
    messages: list[Message] = Factory(list)
    must_sync: bool = False


class ConfChangeType(enum.IntEnum):
    """
    What a membership change does to one member.  The values are stored in log entries.
    """

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3


class ConfChangeTransition(enum.IntEnum):
    """How a membership change uses a joint configuration."""

    AUTO = 0
    """
    Use no joint configuration for a single change; for several, use one and leave it
    automatically.
    """
    JOINT_IMPLICIT = 1
    """Enter a joint configuration, which the leader then leaves automatically."""
    JOINT_EXPLICIT = 2
    """Enter a joint configuration, and stay in it until an empty change is proposed."""


@frozen(slots=True)
class ConfChangeSingle:
    """One step of a membership change: add, remove or update one member."""

    type: ConfChangeType
    node_id: int


@frozen(slots=True)
class ConfChange:
    """
    A membership change of a single member, which needs no joint configuration (thesis,
    section 4.1).  `ConfChangeV2` is the general form.
    """

    type: ConfChangeType
    node_id: int
    context: bytes = b""


@frozen(slots=True)
class ConfChangeV2:
    """
    A membership change of any number of members.  An empty one leaves a joint
    configuration.

    @ivar context: opaque to the core; kvdb stores the member's record in it.
    """

    changes: tuple[ConfChangeSingle, ...] = ()
    transition: ConfChangeTransition = ConfChangeTransition.AUTO
    context: bytes = b""
