"""
What the services of etcd's API share: the database, its limits, and response headers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.interfaces import IReactorTime

from kvdb.access.rights import Need, reads
from kvdb.database import Database
from kvdb.etcd import errors
from kvdb.etcd.calls import Caller, Pending
from kvdb.etcd.messages import ResponseHeader
from kvdb.etcd.permissions import Permissions, denial_for
from kvdb.etcd.wire import first_field
from kvdb.http.turns import Steps, Turns
from kvdb.key_range import KeyRange, one_key
from kvdb.queries.lease_rights import may_use
from kvdb.queries.range_query import SortMemory

MAX_REQUEST_BYTES: Final = 3 << 19
"""Keys and values in one request: the default of `--max-request-bytes`, as in etcd."""

DEFAULT_MAX_KEY_BYTES: Final = 4096
"""The longest new key, by default."""

LEASE_BITS: Final = 64

LEASE_SLICE: Final = 1000
"""Leases or their keys that are read in one turn."""

_SHOWN: Final = 1 << 63


@define(slots=True, eq=False)
class Backend:
    """
    @ivar turns: shares the reactor's time between long reads.
    @ivar max_request_bytes: keys and values in one request.
    @ivar max_key_bytes: the longest new key: HTTP clients can neither read a longer one
        nor list the keys from it on.
    @ivar sorting: memory that ranges in another order than that of the keys share.
    """

    database: Database
    clock: IReactorTime
    turns: Turns
    permissions: Permissions
    max_request_bytes: int = MAX_REQUEST_BYTES
    max_key_bytes: int = DEFAULT_MAX_KEY_BYTES
    sorting: SortMemory = field(factory=SortMemory)
    _header: ResponseHeader = field(factory=ResponseHeader)
    _encoded: tuple[int, int, bytes] = (-1, -1, b"")
    _encoded_rotation: int = 0

    def header(self, revision: int | None = None) -> ResponseHeader:
        """The header of a response, by default with the newest revision."""
        at = self.database.position()
        return ResponseHeader(
            cluster_id=at.cluster_id,
            member_id=self.shown_id(at.member_id),
            revision=at.revision if revision is None else revision,
            raft_term=at.term,
        )

    def encoded_header(self, revision: int) -> bytes:
        """A serialized response with nothing but its header."""
        term = self.database.term()
        rotation = self.database.store.id_rotation
        if rotation != self._encoded_rotation:
            # The founders of a cluster settle the form of its ids within a term.
            self._encoded_rotation, self._encoded = rotation, (-1, -1, b"")
        if self._encoded[:2] != (term, revision):
            # A member that joins learns its cluster within a term.
            if term != self._encoded[0] or not self._header.cluster_id:
                self._header = self.header()
            self._header.revision = revision
            self._encoded = (
                term,
                revision,
                first_field(self._header.SerializeToString()),
            )
        return self._encoded[2]

    def shown_id(self, node_id: int) -> int:
        """A member's id as clients of etcd see it."""
        return shown_id(node_id, self.database.store.id_rotation)

    def node_of(self, member_id: int) -> int:
        """The member that a client means, also by its own id."""
        shown = {self.shown_id(node): node for node in self.database.members()}
        return shown.get(member_id, member_id & ~_SHOWN)

    def check_key(self, key: bytes) -> None:
        """@raise EtcdError: a new key is too long."""
        if len(key) > self.max_key_bytes:
            raise errors.key_too_long(len(key), self.max_key_bytes)

    def check_range(self, keys: KeyRange) -> None:
        """@raise EtcdError: a range that is to be stored has a key that is too long."""
        self.check_key(keys.low)
        if keys.high is not None:
            # That of one key ends with it and a zero byte.
            self.check_key(keys.high.removesuffix(b"\0"))

    def barrier(self) -> Deferred[Any]:
        """Fires once a local read is linearizable, that of the accounts too."""
        guard = self.permissions.guard
        confirm = None if guard is None else guard.confirm
        return (confirm or self.database.read_barrier)()

    def linearize(
        self, caller: Caller, needs: Sequence[Need], *leases: int
    ) -> Deferred[Any]:
        """
        Wait until a local read is linearizable, then check rights.

        @param leases: those that the call uses, signed or not; 0 is none.
        """
        barrier = self.barrier()
        if self.permissions.guard is not None:
            barrier.addCallback(lambda _: self.permissions.check_here(caller, needs))
            if used := [unsigned(lease) for lease in leases if lease]:
                barrier.addCallback(lambda _: self._check_leases(caller, used))
        return barrier

    def allow_stale(
        self, caller: Caller, needs: Sequence[Need]
    ) -> Deferred[None] | None:
        """
        Check that this member may answer from its store without a barrier, and that the
        caller has these rights.

        @raise Unavailable: this member's data must not be shown now.
        """
        self.database.begin_stale_read()
        return self.permissions.check_here(caller, needs)

    def read(
        self,
        caller: Caller,
        needs: Callable[[], Sequence[Need]],
        respond: Callable[[object], Any],
        serializable: bool = False,
    ) -> Any:
        """
        The same for a response that `respond` makes; cheaper if all clients may do
        everything.

        @param serializable: check only: the response may be made from old data.
        """
        permissions = self.permissions

        def allowed(_: object) -> Any:
            # By the rules that there are after the barrier.
            if permissions.is_open:
                return respond(None)
            checked = permissions.check_here(caller, needs())
            return respond(None) if checked is None else checked.addCallback(respond)

        if serializable:
            self.database.begin_stale_read()
            return allowed(None)
        if permissions.is_open:
            return Pending(self.database.read_for, allowed)
        return self.barrier().addCallback(allowed)

    @inlineCallbacks
    def _check_leases(self, caller: Caller, leases: Sequence[int]) -> Steps[None]:
        guard = self.permissions.guard
        if guard is None or guard.access is None:
            return
        principal = yield self.permissions.identify(guard, caller)
        if not (yield may_use(self.database, self.turns, principal, *leases)):
            raise denial_for(principal)

    @inlineCallbacks
    def keys_of_lease(self, lease: int, caller: Caller) -> Steps[list[bytes]]:
        """The keys attached to a lease, if the caller may read them all."""
        keys: list[bytes] = []
        after = b""
        while True:
            found = self.database.store.keys_of_lease(lease, after, LEASE_SLICE)
            needs = [reads(one_key(key)) for key in found]
            yield self.permissions.check_here(caller, needs)
            keys += found
            if len(found) < LEASE_SLICE:
                return keys
            after = found[-1] + b"\0"
            yield self.turns.turn()


def range_of(key: bytes, range_end: bytes) -> KeyRange:
    """
    The keys that a request means: one, if `range_end` is empty; all from `key` on, if
    it is a zero byte; else those before it.
    """
    if not range_end:
        return one_key(key)
    return KeyRange(key, None if range_end == b"\0" else range_end)


def shown_id(node_id: int, rotation: int) -> int:
    """
    With 16 hexadecimal digits, since scripts look for that in what `etcdctl` prints;
    rotated to the left, since jq and JavaScript keep the first 53 bits of a number.
    """
    return (node_id << rotation | node_id >> 63 - rotation) % _SHOWN | _SHOWN


def signed(lease_id: int) -> int:
    """A lease id as clients of etcd see it: a signed number."""
    return lease_id - (lease_id >> LEASE_BITS - 1 << LEASE_BITS)


def unsigned(lease_id: int) -> int:
    """A lease id as the store has it."""
    return lease_id % (1 << LEASE_BITS)
