"""
`etcdserverpb.Cluster`: the members.

A member that is added begins as a learner, whatever the request says, and becomes a
voter by itself once it has caught up.  So a promotion only tells whether that has
happened.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define
from twisted.internet.defer import inlineCallbacks

from kvdb.access.rights import ADMIN, ANY_ROLE
from kvdb.database import MembershipRefused
from kvdb.etcd import errors
from kvdb.etcd.backend import Backend
from kvdb.etcd.calls import Caller, Services
from kvdb.etcd.messages import (
    Member,
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
    MemberUpdateRequest,
    MemberUpdateResponse,
    ResponseHeader,
)
from kvdb.http.turns import Steps
from kvdb.store import commands
from kvdb.store.peer_urls import read_url, url_problem


def url_of(urls: Sequence[str]) -> str:
    """
    The peer URL in a request; members have one.

    @raise EtcdError: it is invalid, or there are several.
    """
    if len(urls) != 1 or url_problem(urls[0]) is not None:
        raise errors.bad_member_urls()
    return urls[0].rstrip("/")


@define(slots=True, eq=False)
class Cluster:
    """See the head of this module."""

    backend: Backend

    def services(self) -> Services:
        """Its methods."""
        prefix = "etcdserverpb.Cluster/"
        return {
            prefix + "MemberAdd": self.add,
            prefix + "MemberRemove": self.remove,
            prefix + "MemberUpdate": self.update,
            prefix + "MemberList": self.list,
            prefix + "MemberPromote": self.promote,
        }

    def _header(self) -> ResponseHeader:
        return self.backend.header(0)  # these responses have no revision

    def _member(self, member: commands.Member) -> Member:
        """A member as clients see it."""
        return Member(
            ID=self.backend.shown_id(member.id),
            name=member.name,
            peerURLs=[member.url],
            clientURLs=member.client_urls,
            isLearner=member.learner,
        )

    def _members(self) -> list[Member]:
        return [self._member(one) for one in self.backend.database.members().values()]

    @inlineCallbacks
    def list(
        self, request: MemberListRequest, caller: Caller
    ) -> Steps[MemberListResponse]:
        """All members."""
        if request.linearizable:
            yield self.backend.linearize(caller, [ANY_ROLE])
        else:
            yield self.backend.allow_stale(caller, [ANY_ROLE])
        return MemberListResponse(header=self._header(), members=self._members())

    @inlineCallbacks
    def add(
        self, request: MemberAddRequest, caller: Caller
    ) -> Steps[MemberAddResponse]:
        """Add a member, under the next id."""
        url = url_of(request.peerURLs)
        yield self.backend.linearize(caller, [ADMIN])
        database = self.backend.database
        if request.isLearner and any(
            one.learner for one in database.members().values()
        ):
            # It becomes a voter by itself; then the next one can be added.
            raise errors.too_many_learners()
        while True:
            self._check_url(url, 0)
            node_id = database.next_member_id()
            try:
                yield database.add_member(node_id, url)
                break
            except MembershipRefused:
                if database.next_member_id() == node_id:
                    raise
                # Another member was added under this id in the meantime.
        return MemberAddResponse(
            header=self._header(),
            member=self._member(database.members()[node_id]),
            members=self._members(),
        )

    def _check_url(self, url: str, node_id: int) -> None:
        """@raise EtcdError: a member other than `node_id` has the URL."""
        for member in self.backend.database.members().values():
            if member.id != node_id and read_url(member.url)[1:] == read_url(url)[1:]:
                raise errors.peer_url_exists()

    @inlineCallbacks
    def remove(
        self, request: MemberRemoveRequest, caller: Caller
    ) -> Steps[MemberRemoveResponse]:
        """Remove a member."""
        yield self.backend.linearize(caller, [ADMIN])
        yield self.backend.database.remove_member(self.backend.node_of(request.ID))
        return MemberRemoveResponse(header=self._header(), members=self._members())

    @inlineCallbacks
    def update(
        self, request: MemberUpdateRequest, caller: Caller
    ) -> Steps[MemberUpdateResponse]:
        """Change the peer URL of a member, which uses it from its next start."""
        url = url_of(request.peerURLs)
        yield self.backend.linearize(caller, [ADMIN])
        node_id = self.backend.node_of(request.ID)
        if node_id not in self.backend.database.members():
            raise errors.member_not_found()
        self._check_url(url, node_id)
        yield self.backend.database.update_member(node_id, url)
        return MemberUpdateResponse(header=self._header(), members=self._members())

    @inlineCallbacks
    def promote(
        self, request: MemberPromoteRequest, caller: Caller
    ) -> Steps[MemberPromoteResponse]:
        """Whether a learner has become a voter."""
        yield self.backend.linearize(caller, [ADMIN])
        database = self.backend.database
        node_id = self.backend.node_of(request.ID)
        member = database.members().get(node_id)
        if member is None:
            raise errors.member_not_found()
        if member.learner:
            raise errors.learner_not_ready()
        if not database.was_promoted(node_id):
            raise errors.not_a_learner()
        return MemberPromoteResponse(header=self._header(), members=self._members())
