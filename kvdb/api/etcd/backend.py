"""
What the services of etcd's API share: the database, its limits, and response headers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeVar

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvdb.api.etcd import errors
from kvdb.api.etcd.calls import Caller, Pending, Reply, respond_after
from kvdb.api.etcd.messages import ResponseHeader
from kvdb.api.etcd.permissions import Needs, Permissions, denial_for
from kvdb.api.etcd.wire import first_field
from kvdb.api.queries.deletion import Deletions
from kvdb.api.queries.range_query import SortMemory
from kvdb.api.rights.accounts import barrier_for, rights_barrier
from kvdb.api.rights.lease_rights import leases_of, may_use
from kvdb.api.rights.permits import permit_for, permit_revision
from kvdb.api.rights.rechecks import wait_and_check
from kvdb.common.key_range import KeyRange, one_key
from kvdb.common.lanes import Lane, Turns
from kvdb.common.large_reads import Slot
from kvdb.common.tasks import Completion, Wait, completion_of, ready, wait_for
from kvdb.core.access.rights import ANY_ROLE, Need, reads
from kvdb.core.database import Database, Withdraw
from kvdb.core.store.commands import Command, Outcome, Reason

T = TypeVar("T")

MAX_REQUEST_BYTES: Final = 3 << 19
"""
Bytes of keys and values that one request may hold: the default of
`--max-request-bytes`, which is also etcd's.
"""

MAX_OPERATIONS: Final = 128
"""
The limit on a transaction's compares, and on the operations in each branch: the default
of `--max-txn-ops`.  As in etcd, the limit for a nested transaction is reduced by what
the transactions around it use.
"""

MAX_ALL_OPERATIONS: Final = 16_384
"""
The limit on all compares and operations of a transaction, with nested ones.  A member
validates and encodes a request in one turn of the reactor, which takes about 0.2 s at
this limit.
"""

DEFAULT_MAX_KEY_BYTES: Final = 4096
"""The default limit on the length of a key that is written, in bytes."""

LEASE_BITS: Final = 64

LEASE_SLICE: Final = 1000
"""
The number of leases, or of keys of one lease, that are read in one iteration of the
event loop, before other requests may run.
"""

_TOP_BIT: Final = 1 << 63
"""The bit that is set in every member id that clients of etcd see."""


@define(slots=True, eq=False)
class Writer:
    """
    Proposes the commands of a caller that has passed the read barrier and its checks.
    A handler gets one only from those checks, and so cannot write without them.
    """

    _database: Database
    _caller: Caller

    def write_for(self, command: Command, done: Completion[Outcome]) -> Withdraw:
        """Propose `command`, as `Database.write_for` does."""
        return self._database.write_for(command, done, self._caller.deadline)

    def write(self, command: Command) -> Wait[Outcome]:
        """Commit `command`, and return its outcome."""
        return completion_of(partial(self.write_for, command))


@define(slots=True, eq=False)
class Backend:
    """
    The database, limits and permission checks that all services of etcd's API share.

    @ivar turns: shares the reactor's time between long reads.
    @ivar max_request_bytes: the limit on the bytes of keys and values in one request.
    @ivar max_key_bytes: the limit on the length of a key that is written.  HTTP clients
        could neither read a longer key nor continue a list from it.
    @ivar sorting: the memory shared by range reads that are not sorted by key.
    @ivar max_txn_ops: the limit on the compares of a transaction, and on the operations
        in each of its branches.
    @ivar deletions: owns the deletions that proceed in parts.
    @ivar _cached_header: the term, revision and result of the last `encoded_header`.
    """

    database: Database
    clock: IReactorTime
    turns: Turns
    permissions: Permissions
    max_request_bytes: int = MAX_REQUEST_BYTES
    max_key_bytes: int = DEFAULT_MAX_KEY_BYTES
    sorting: SortMemory = field(factory=SortMemory)
    max_txn_ops: int = field(default=MAX_OPERATIONS, kw_only=True)
    deletions: Deletions = field(factory=Deletions, kw_only=True)
    _header: ResponseHeader = field(factory=ResponseHeader)
    _cached_header: tuple[int, int, bytes] = (-1, -1, b"")
    _cached_rotation: int = 0

    def header(self, revision: int | None = None) -> ResponseHeader:
        """
        Build the header of a response, with `revision` or else the newest revision.
        """
        at = self.database.position()
        return ResponseHeader(
            cluster_id=at.cluster_id,
            member_id=self.shown_id(at.member_id),
            revision=at.revision if revision is None else revision,
            raft_term=at.term,
        )

    def encoded_header(self, revision: int) -> bytes:
        """
        Return a serialized response that has only a header with `revision`.  The last
        result is cached, since consecutive responses often have the same header.
        """
        term = self.database.term()
        rotation = self.database.store.id_rotation
        if rotation != self._cached_rotation:
            # The founding members agree on the rotation of member ids without a change
            # of term, so the cached header would keep the old id.
            self._cached_rotation, self._cached_header = rotation, (-1, -1, b"")
        if self._cached_header[:2] != (term, revision):
            # A member that joins learns its cluster's id without a change of term, so a
            # header that lacks the id must not be reused.
            if term != self._cached_header[0] or not self._header.cluster_id:
                self._header = self.header()
            self._header.revision = revision
            self._cached_header = (
                term,
                revision,
                first_field(self._header.SerializeToString()),
            )
        return self._cached_header[2]

    def shown_id(self, node_id: int) -> int:
        """
        Convert kvdb's id of a member into the 64-bit member id that clients of etcd
        see.
        """
        return shown_id(node_id, self.database.store.id_rotation)

    def node_of(self, member_id: int) -> int:
        """
        Convert a member id from a request into kvdb's id of the member.  The client may
        give either the id that etcd's API shows or kvdb's own.
        """
        return node_of(self.database, member_id)

    def check_key(self, key: bytes) -> None:
        """
        Validate the length of a key that is to be written.

        @raise EtcdError: `key` is longer than `max_key_bytes`.
        """
        if len(key) > self.max_key_bytes:
            raise errors.key_too_long(len(key), self.max_key_bytes)

    def check_range(self, keys: KeyRange) -> None:
        """
        Validate the bounds of a range that is to be stored in a role's permission.

        @raise EtcdError: a bound is longer than `max_key_bytes`.
        """
        self.check_key(keys.low)
        if keys.high is not None:
            # The range of a single key ends at that key plus a zero byte.  Counting
            # that byte would refuse a key of exactly the maximum length.
            self.check_key(keys.high.removesuffix(b"\0"))

    def barrier(self, *, is_urgent: bool = False) -> Wait[None]:
        """
        Wait for a read barrier, after which reading keys, users and roles from this
        member's store is linearizable.
        """
        guard = self.permissions.guard
        return rights_barrier(self.database, guard, is_urgent=is_urgent)

    def wait(
        self,
        awaited: Deferred[T] | Wait[T],
        caller: Caller,
        needs: Sequence[Need],
        serializable: bool = False,
    ) -> Wait[T]:
        """
        Wait for `awaited`, check that `caller` has the permissions `needs` now, and
        return the result of `awaited`.  A call that reads or proposes after a wait must
        wait in this way (`kvdb.api.rights.rechecks`).

        @param serializable: whether the call is a stale read.
        """
        check = partial(self.permissions.check_here, caller, lambda: needs)
        return wait_and_check(awaited, self.database, check, serializable)

    def check_here(self, caller: Caller, needs: Sequence[Need]) -> Wait[None]:
        """Check the permissions `needs` by this member's rules, without a barrier."""
        return wait_for(self.permissions.check_here(caller, lambda: needs))

    async def linearize(
        self,
        caller: Caller,
        needs: Sequence[Need],
        *leases: int,
        is_renewal: bool = False,
    ) -> Writer:
        """
        Wait for a read barrier, then check that `caller` has the permissions `needs`.

        @param leases: the ids, signed or unsigned, of leases that the caller must be
            allowed to use.  An id of 0 means no lease.
        @param is_renewal: whether the checks overtake the other work of clients.
        @return: the means to write on the caller's behalf.
        """
        await self.wait(self.barrier(is_urgent=is_renewal), caller, needs)
        if any(leases):
            lane = self.turns.renewals if is_renewal else self.turns.reads
            await self._check_leases(caller, needs, leases, lane)
        return Writer(self.database, caller)

    def allow_write(
        self, caller: Caller, needs: Sequence[Need], *leases: int
    ) -> Wait[Writer]:
        """Allow a write as `linearize` does, or at once if access is unrestricted."""
        if self.permissions.is_open:
            return ready(Writer(self.database, caller))
        return self.linearize(caller, needs, *leases)

    def allow_stale(self, caller: Caller, needs: Sequence[Need]) -> Wait[None]:
        """
        Check that this member may serve a stale read, and that `caller` has the
        permissions `needs`.

        @raise Unavailable: this member's data must not be shown now.
        """
        return self.wait(wait_for(None), caller, needs, serializable=True)

    async def allow_bulk_read(
        self, caller: Caller, needs: Sequence[Need], serializable: bool
    ) -> None:
        """
        Allow a long read as `linearize` or `allow_stale` does, and then wait until the
        lane of bulk work has time for it.
        """
        if serializable:
            await self.allow_stale(caller, needs)
        else:
            await self.linearize(caller, needs)
        await self.wait(self.turns.turn(), caller, needs, serializable)

    # The same steps without a task, for the frequent calls.

    def read(
        self,
        caller: Caller,
        needs: Needs,
        respond: Callable[[], Reply],
        serializable: bool = False,
    ) -> Reply:
        """
        Serve a read: pass a read barrier, check the permissions that `needs` returns,
        and build the response with `respond`.

        @param serializable: whether to skip the barrier, which allows a stale read.
        """
        if serializable:
            self.database.begin_stale_read()
            return self.respond_if_allowed(caller, needs, respond, serializable)
        return Pending(
            barrier_for(self.database, self.permissions.guard),
            lambda _: self.respond_if_allowed(caller, needs, respond),
        )

    def change(
        self,
        caller: Caller,
        needs: Needs,
        command: Command,
        respond: Callable[[Outcome], Reply],
    ) -> Reply:
        """
        Serve a write: commit `command` if `caller` has the permissions that `needs`
        returns and may use the command's leases, and give `respond` the outcome.  The
        command carries a permit if it can (`kvdb.api.rights.permits`).
        """
        database, guard = self.database, self.permissions.guard
        write = partial(database.write_for, command, deadline=caller.deadline)
        if guard is None or guard.is_open:
            return Pending(write, respond)

        def after_barrier() -> Reply:
            plain = partial(Pending, write, respond)
            if leases := leases_of(command):
                return respond_after(self.linearize(caller, needs(), *leases), plain)
            return self.read(caller, needs, plain)

        def applied(outcome: Outcome) -> Reply:
            if outcome.reason is not Reason.VOID_PERMIT:
                return respond(outcome)
            if caller.action is not None:
                caller.action.user = None  # the credentials may no longer be a user's
            return after_barrier()

        if (
            (revision := permit_revision(database, guard))
            and (user := self.permissions.allowed_for_now(caller, needs))
            and (permit := permit_for(database, revision, user, command))
        ):
            if caller.action is not None:
                caller.action.note_user(user)
            return Pending(partial(write, permit=permit), applied)
        return after_barrier()

    def respond_if_allowed(
        self,
        caller: Caller,
        needs: Needs,
        respond: Callable[[], Reply],
        serializable: bool = False,
    ) -> Reply:
        """Check the permissions as `check_here` does, and then call `respond`."""
        if (checking := self.permissions.check_here(caller, needs)) is None:
            return respond()
        checked = self.wait(checking, caller, needs(), serializable)
        return respond_after(checked, respond)

    async def _check_leases(
        self, caller: Caller, needs: Sequence[Need], leases: Iterable[int], lane: Lane
    ) -> None:
        guard = self.permissions.guard
        if guard is None or guard.access is None:
            return
        checked, used = None, [unsigned(lease) for lease in leases if lease]
        # The check may take several turns, in which the caller's roles may change.
        while (principal := await self.permissions.identify(guard, caller)) != checked:
            checking = may_use(self.database, lane, principal, *used)
            if not (await self.wait(checking, caller, needs)):
                raise denial_for(principal)
            checked = principal

    async def keys_of_lease(
        self, lease: int, caller: Caller, slot: Slot
    ) -> list[bytes]:
        """
        Return the keys attached to `lease`, pausing regularly so that other requests
        can run.  Call this through `slot.run`.

        @raise EtcdError: `caller` may not read one of the keys.
        """
        keys: list[bytes] = []
        after, size = b"", 0
        await self.wait(self.turns.reads.turn(), caller, [ANY_ROLE])
        while True:
            found = self.database.store.keys_of_lease(lease, after, LEASE_SLICE)
            needs = [reads(one_key(key)) for key in found]
            await self.check_here(caller, needs)
            keys += found
            size += sum(map(len, found))
            slot.require(size, 0)
            if len(found) < LEASE_SLICE:
                return keys
            after = found[-1] + b"\0"
            await self.wait(self.turns.turn(), caller, [ANY_ROLE])


def range_of(key: bytes, range_end: bytes) -> KeyRange:
    """
    Convert the `key` and `range_end` of an etcd request into a range of keys.

    An empty `range_end` selects `key` alone, and a zero byte selects all keys from
    `key` on.  Any other value is the exclusive end of the range.
    """
    if not range_end:
        return one_key(key)
    return KeyRange(key, None if range_end == b"\0" else range_end)


def shown_id(node_id: int, rotation: int) -> int:
    """
    Convert kvdb's id of a member into the 64-bit member id that clients of etcd see.

    The top bit is set, because scripts expect 16 hexadecimal digits in what `etcdctl`
    prints.  The id is rotated left by `rotation` bits, because jq and JavaScript keep
    only the first 53 bits of a number, and members must differ in those.
    """
    return (node_id << rotation | node_id >> 63 - rotation) % _TOP_BIT | _TOP_BIT


def node_of(database: Database, member_id: int) -> int:
    """Convert a member id that etcd's API shows, or kvdb's own, into kvdb's id."""
    rotation = database.store.id_rotation
    shown = {shown_id(node, rotation): node for node in database.members()}
    return shown.get(member_id, member_id & ~_TOP_BIT)


def signed(lease_id: int) -> int:
    """Convert a lease id from the store's unsigned form to etcd's signed 64 bits."""
    return lease_id - (lease_id >> LEASE_BITS - 1 << LEASE_BITS)


def unsigned(lease_id: int) -> int:
    """Convert a lease id from etcd's signed 64 bits to the store's unsigned form."""
    return lease_id % (1 << LEASE_BITS)
