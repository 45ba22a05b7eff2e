"""
The interface that the node offers to the layers that serve clients.

The REST layer and everything above it use the node only through `Database`.  Its errors
tell what happened to a request: after `Unavailable` and `NoSpace` nothing was done;
after `OutcomeUnknown` the request may still be carried out.
"""

# ruff: noqa: PLC0414 - the errors of the store are part of this interface

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred

from kvdb.health import Health
from kvdb.key_range import ALL_KEYS, KeyRange
from kvdb.store.commands import Command, Member, Outcome, Record
from kvdb.store.errors import CompactedRevision as CompactedRevision
from kvdb.store.errors import DatabaseError as DatabaseError
from kvdb.store.errors import Unavailable as Unavailable
from kvdb.store.store_reads import StoreReads

Told_contra = TypeVar("Told_contra", contravariant=True)


class NoLeader(Unavailable):
    """Nothing was done: this member knows no leader."""


class TimedOut(Unavailable):
    """Nothing was done: the leader did not respond in time."""


class Stopping(Unavailable):
    """Nothing was done: this member is stopping."""

    def __init__(
        self, detail: str = "the node is stopping", hint: str = "Ask another member."
    ) -> None:
        super().__init__(detail, hint)


class UnknownCredentials(Unavailable):
    """A watch has ended: its client has to show who it is again."""


class Revoked(DatabaseError):
    """A watch has ended: its client has lost the right to it."""


class OutcomeUnknown(DatabaseError):
    """The request was not carried out in time, and may still be."""


class NoSpace(DatabaseError):
    """Nothing was done: a disk is full, here or on the leader."""


class TooLong(DatabaseError):
    """Nothing was done: the request has more than a command may store."""


class NotCapable(DatabaseError):
    """Nothing was done: a member runs an earlier release, which cannot do it."""


class MembershipRefused(DatabaseError):
    """Nothing was done: the membership does not allow the change."""


class QuorumAtRisk(MembershipRefused):
    """Too few of the voters after the change could be reached."""


class UnknownMember(MembershipRefused):
    """No member has that id."""


@frozen(slots=True)
class MemberStatus:
    """
    A member as this node sees it.

    @ivar role: `leader`, `follower`, `candidate`, `learner` or `unknown` (another
        member, seen from a node that is not the leader).
    @ivar match_index: index up to which it is known to hold the log; None if this node
        is not the leader.
    @ivar lag: number of entries by which it is behind the leader: at its last report if
        that is fresh (`age_seconds`), otherwise now; None if this node is not the
        leader.
    @ivar connected: whether a connection to it is open; None for this node itself.

    The fields below are from the member's last report, `age_seconds` ago.  They are
    None if no report arrived for some seconds, or if an earlier release does not send
    them.

    @ivar client_url: where it serves clients.
    @ivar last_index: of its log.
    @ivar links: ids of the members that it is connected to.
    @ivar started: whether it is known to have run at any time.
    @ivar conditions: the names of its conditions (`kvdb.health`).
    """

    id: int
    url: str
    role: str
    match_index: int | None
    lag: int | None
    connected: bool | None
    client_url: str | None = None
    term: int | None = None
    last_index: int | None = None
    applied_index: int | None = None
    revision: int | None = None
    version: str | None = None
    store_bytes: int | None = None
    links: Sequence[int] | None = None
    age_seconds: float | None = None
    started: bool = True
    conditions: Sequence[str] | None = None


@frozen(slots=True)
class NodeStatus:
    """
    A node's view of itself and its cluster.

    @ivar cluster_id: sixteen hexadecimal digits.
    @ivar leader: the leader's id; None if unknown.
    @ivar alarms: faults, each a sentence that says what to do.
    @ivar warnings: less urgent findings, in the same form (a cluster of even size).
    @ivar sync_interval: seconds for which writes may be acknowledged before they are on
        this member's disk; 0: they are synced first.
    @ivar free_member_id: the lowest id that no member has or had.
    @ivar conditions: the names of its conditions (`kvdb.health`); none if healthy.
    """

    id: int
    cluster_id: str
    role: str
    leader: int | None
    term: int
    commit_index: int
    applied_index: int
    revision: int
    compacted_revision: int
    log_bytes: int
    store_bytes: int
    version: str
    members: Sequence[MemberStatus]
    alarms: Sequence[str]
    warnings: Sequence[str]
    sync_interval: float = 0.0
    free_member_id: int | None = None
    conditions: Sequence[str] = ()


class Completion(Protocol[Told_contra]):
    """
    Receives the outcome of a request, exactly once; a Deferred is one.

    Neither method may raise: no caller would handle the exception.
    """

    def callback(self, result: Told_contra, /) -> None:
        """The request was carried out."""

    def errback(self, fail: BaseException, /) -> None:
        """It was not, or its outcome is unknown: the `DatabaseError` says which."""


class BatchListener(Protocol):
    """Notified when a batch of outcomes begins and ends."""

    def begin_batch(self) -> None:
        """The outcomes from now on belong to one batch."""

    def end_batch(self) -> None:
        """The batch is complete."""


@frozen(slots=True)
class Selection:
    """
    The keys that a watch selects.

    @ivar replaced: whether changes include the record that they replaced.
    @ivar refusal: called with the reason when clients may have lost rights; returns the
        error that ends the watch, or None if it goes on.
    @ivar ends_in_outage: whether the watch ends during an outage, so that its client
        can move to another member; see `Database.is_in_outage`.
    """

    keys: KeyRange = ALL_KEYS
    replaced: bool = False
    refusal: Callable[[str], DatabaseError | None] = UnknownCredentials
    ends_in_outage: bool = True


class Position(NamedTuple):
    """
    Where and when a response was made.

    @ivar revision: of the newest change that this member has applied.
    """

    cluster_id: int
    member_id: int
    revision: int
    term: int


@frozen(slots=True, eq=False)
class Change:
    """
    One change of one key.

    @ivar record: the new record; None if the key was deleted.
    @ivar previous: the key's mod_revision before the change; 0 if it was absent.
    @ivar replaced: the record before the change, if the watch selects it; None if the
        key was absent.
    @ivar time_ms: when it was proposed, by the proposer's clock, in milliseconds since
        1970.
    """

    revision: int
    key: bytes
    record: Record | None
    previous: int
    time_ms: int
    replaced: Record | None = None


class WatchListener(Protocol):
    """
    Receives the changes of a watch.  Its methods may pause or cancel the watch; they
    may not raise.
    """

    def changed(self, changes: Sequence[Change]) -> None:
        """The next revision: all of its changes that the watch selects."""

    def progress(self, revision: int) -> None:
        """All changes up to `revision` were delivered."""

    def ended(self, error: DatabaseError) -> None:
        """
        The watch has ended.  To continue, watch again from the last revision received.
        """


class Backup(Protocol):
    """
    The whole store at one revision.

    @ivar pieces: the backup's bytes (`kvdb.store.backup`), produced as they are read.
        One without bytes is a pause.
    """

    revision: int
    cluster_id: int
    pieces: Iterator[bytes]

    @property
    def size(self) -> int:
        """Bytes in total, without a checksum at the end; 0 while that is not known."""

    def close(self) -> None:
        """Release the backup; also required after all pieces were read."""


class Watch(Protocol):
    """
    A running watch.

    @ivar position: the revision after which it began, or up to which changes were
        delivered.
    """

    position: int

    @property
    def is_current(self) -> bool:
        """Whether everything up to this member's newest revision was delivered."""

    def pause(self) -> None:
        """Suspend delivery."""

    def resume(self) -> None:
        """Resume delivery, beginning with the changes since the pause."""

    def cancel(self) -> None:
        """End the watch."""


class Database(Protocol):
    """The node, as the layers above see it."""

    @property
    def store(self) -> StoreReads:
        """What is applied here: reads are linearizable after a `read_barrier`."""

    @property
    def health(self) -> Health:
        """This member's conditions, and what they rule out."""

    def begin_stale_read(self) -> None:
        """
        Call this before reading `store` without a `read_barrier`.

        @raise Unavailable: this member's data must not be shown now.
        """

    def quota_bytes(self) -> int:
        """The size to which the store can grow on its disk; 0 if unknown."""

    def add_batch_listener(self, listener: BatchListener) -> None:
        """Notify `listener` when a batch of outcomes begins and ends."""

    def write(self, command: Command) -> Deferred[Outcome]:
        """
        Propose `command`; fires once it is committed and applied here.

        @raise Unavailable, OutcomeUnknown, NoSpace, NotCapable: through the Deferred.
        """

    def write_for(self, command: Command, caller: Completion[Outcome]) -> None:
        """As `write`, but notifies `caller`, possibly before this returns."""

    def read_for(self, caller: Completion[None]) -> None:
        """As `read_barrier`, but notifies `caller`, possibly before this returns."""

    def read_barrier(self) -> Deferred[None]:
        """
        Fires when a local read is linearizable with respect to the moment of this call
        (ReadIndex; thesis, section 6.4).

        @raise Unavailable: no quorum responded in time.
        """

    def term(self) -> int:
        """That of `position` alone."""

    def position(self) -> Position:
        """Where and when a response is made now."""

    def new_lease_id(self) -> int:
        """A random id for a lease."""

    def seconds_left(self, lease_id: int) -> float | None:
        """Until a lease ends unless it is renewed; None if there is none."""

    def watch(
        self, selection: Selection, since: int | None, listener: WatchListener
    ) -> Watch:
        """
        Deliver all changes after revision `since`, which may be in the future, or from
        now on, to `listener`.  Nothing is delivered before this returns.

        @raise CompactedRevision: some of the changes were compacted.
        @raise Unavailable: there are too many watches.
        """

    def open_backup(self) -> Backup:
        """
        Open a backup of this member's store as it is now.

        @raise Unavailable: too many backups are open.
        """

    def open_etcd_snapshot(self) -> Backup:
        """
        Open a file for programs of etcd (`kvdb.store.etcd_snapshot`), likewise.

        @raise Unavailable: too many backups are open.
        """

    def add_member(
        self, node_id: int, url: str, idempotency_key: bytes = b""
    ) -> Deferred[None]:
        """
        Add a learner, which the leader promotes once it has caught up.  Fires once the
        learner is in the committed configuration.

        @raise MembershipRefused: with the reason.
        """

    def remove_member(
        self, node_id: int, idempotency_key: bytes = b""
    ) -> Deferred[None]:
        """
        Remove a member; fires once it is out of the committed configuration.

        @raise UnknownMember, MembershipRefused: with the reason.
        """

    def update_member(self, node_id: int, url: str) -> Deferred[None]:
        """
        Change a member's peer URL.  The member listens there from its next start, and
        until then where it did.

        @raise UnknownMember, MembershipRefused: with the reason.
        """

    def was_promoted(self, node_id: int) -> bool:
        """Whether a learner has become a voter since this node was started."""

    def members(self) -> Mapping[int, Member]:
        """The replicated membership by id, as applied here."""

    def next_member_id(self) -> int:
        """The lowest id above those of all members that there ever were."""

    def is_full(self) -> bool:
        """Whether this member refuses writes, as its disk has no space for them."""

    def transfer_leadership(self, to: int | None) -> Deferred[int]:
        """
        Transfer leadership to `to`, or to the most caught-up voter; fires with the new
        leader's id.

        @raise UnknownMember, Unavailable: leadership was not transferred.
        """

    def status(self) -> NodeStatus:
        """This node's view; does not contact other members."""

    def is_in_outage(self) -> bool:
        """Whether this member has known no leader for longer than an election takes."""

    def is_ready(self) -> bool:
        """Whether clients should be sent to this member: see `Ability.READY`."""
