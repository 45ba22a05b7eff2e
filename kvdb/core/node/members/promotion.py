"""
The promotion of a replica to a voter, at an operator's request.

Only the leader knows how far a learner has caught up.  So the member that gets the
request validates what the replicated membership shows, and has the leader do the rest
through a call (`kvdb.core.node.leader_calls`)::

    request    the replica's id (8 bytes), the idempotency key
    response   a result byte (0, or a key of `_ERRORS`), the error's text, 0, its hint

Rules:

* a cluster has replicas only if all its members know this call;
* a call may be served twice, so the leader counts it as a success if the replica has
  become a voter in the meantime.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred

from kvdb.core.database import (
    DatabaseError,
    MembershipRefused,
    NoSpace,
    NotALearner,
    NotCaughtUp,
    OutcomeUnknown,
    QuorumAtRisk,
    Unavailable,
    UnknownMember,
)
from kvdb.core.node.explanations import RETRY
from kvdb.core.node.leader_calls import PROMOTION, LeaderCalls
from kvdb.core.node.members.member_upkeep import MemberUpkeep
from kvdb.core.node.members.membership import Membership
from kvdb.core.raft.messages import ConfChangeType

_REQUEST: Final = struct.Struct(">Q")
_DONE: Final = b"\0"
_ERRORS: Final[Mapping[int, type[DatabaseError]]] = {
    1: NotCaughtUp,
    2: UnknownMember,
    3: QuorumAtRisk,
    4: MembershipRefused,
    5: NoSpace,
    6: Unavailable,
    7: OutcomeUnknown,
}
"""The errors by their result byte in a response, with each before its base class."""


@define(slots=True, eq=False)
class Promotions:
    """Promotes replicas on request, whichever member gets the request."""

    read_barrier: Callable[[], Deferred[None]]
    membership: Membership
    upkeep: MemberUpkeep
    leader_calls: LeaderCalls

    async def promote(self, node_id: int, idempotency_key: bytes) -> None:
        """Make a voter of the replica `node_id` (see `Database.promote_member`)."""
        membership = self.membership
        member = membership.member(node_id)
        if member.replica:
            await self._call_leader(node_id, idempotency_key)
            # Let this member's own list show the new voter.  The promotion is
            # committed, so a failure to wait for it must not fail the request.
            with suppress(DatabaseError):
                await self.read_barrier()
        elif member.learner:
            raise NotCaughtUp(
                f"member {node_id} is still joining",
                "It becomes a voter by itself once it has caught up.",
            )
        elif idempotency_key:
            # The store knows whether an earlier attempt with this key has promoted it.
            await self._propose(node_id, idempotency_key)
        else:
            raise NotALearner(f"member {node_id} is not a learner")

    async def _call_leader(self, node_id: int, idempotency_key: bytes) -> None:
        request = _REQUEST.pack(node_id) + idempotency_key
        response = await self.leader_calls.call(request, PROMOTION)
        if response.body == _DONE:
            return
        error = _decode_error(response.body)
        if response.was_repeated and isinstance(error, Unavailable | NoSpace):
            # The earlier attempt may still be committed.
            raise OutcomeUnknown("the leader has not confirmed the promotion", RETRY)
        raise error

    def serve(self, request: bytes) -> Deferred[bytes]:
        """As the leader, serve a call that asks for a promotion."""
        return Deferred.fromCoroutine(self._serve(request))

    async def _serve(self, request: bytes) -> bytes:
        if len(request) < _REQUEST.size:
            return b""
        (node_id,) = _REQUEST.unpack_from(request)
        try:
            # A new leader may not have applied the replica's addition yet.
            await self.read_barrier()
            await self._propose(node_id, request[_REQUEST.size :])
        except NotALearner:
            pass  # it was a replica when the request arrived, and is a voter now
        except DatabaseError as error:
            return _encode_error(error)
        return _DONE

    async def _propose(self, node_id: int, idempotency_key: bytes) -> None:
        check = partial(self._check, node_id)
        change = ConfChangeType.ADD_NODE
        await self.membership.propose(change, node_id, "", idempotency_key, check)

    def _check(self, node_id: int) -> int:
        is_learner = self.membership.member(node_id).learner
        return self.upkeep.check_promotion(node_id) if is_learner else 0


def _encode_error(error: DatabaseError) -> bytes:
    matches = (number for number, kind in _ERRORS.items() if isinstance(error, kind))
    return bytes([next(matches, max(_ERRORS))]) + f"{error}\0{error.hint}".encode()


def _decode_error(response: bytes) -> DatabaseError:
    if not response:
        return Unavailable("the leader is too busy to promote a member", RETRY)
    text, _, hint = response[1:].decode(errors="replace").partition("\0")
    return _ERRORS.get(response[0], OutcomeUnknown)(text, hint)
