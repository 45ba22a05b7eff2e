"""
`etcdserverpb.Cluster`: the members.

A member that is added begins as a learner, whatever the request says, and becomes a
voter by itself once it has caught up.  So a promotion only reports whether that has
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
from kvdb.store.membership.peer_urls import read_url, url_problem


def url_of(urls: Sequence[str]) -> str:
    """
    Return the peer URL of a request, without a trailing slash. etcd's API allows
    several, but a member of kvdb has exactly one.

    @raise EtcdError: `urls` is not exactly one valid URL.
    """
    if len(urls) != 1 or url_problem(urls[0]) is not None:
        raise errors.bad_member_urls()
    return urls[0].rstrip("/")


@define(slots=True, eq=False)
class Cluster:
    """etcd's service `Cluster`, which lists, adds, updates and removes members."""

    backend: Backend

    def services(self) -> Services:
        """
        Return the handlers of the service `Cluster`, by the full name of the method.
        """
        prefix = "etcdserverpb.Cluster/"
        return {
            prefix + "MemberAdd": self.add,
            prefix + "MemberRemove": self.remove,
            prefix + "MemberUpdate": self.update,
            prefix + "MemberList": self.list,
            prefix + "MemberPromote": self.promote,
        }

    def _header(self) -> ResponseHeader:
        # As in etcd, the responses of this service have no revision.
        return self.backend.header(0)

    def _member(self, member: commands.Member) -> Member:
        """Convert the store's record of a member into etcd's message `Member`."""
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
        """
        Serve `MemberList`, as a stale read unless the request sets `linearizable`.
        """
        if request.linearizable:
            yield self.backend.linearize(caller, [ANY_ROLE])
        else:
            yield self.backend.allow_stale(caller, [ANY_ROLE])
        return MemberListResponse(header=self._header(), members=self._members())

    @inlineCallbacks
    def add(
        self, request: MemberAddRequest, caller: Caller
    ) -> Steps[MemberAddResponse]:
        """Serve `MemberAdd`: add a learner under the next unused member id."""
        url = url_of(request.peerURLs)
        yield self.backend.linearize(caller, [ADMIN])
        database = self.backend.database
        if request.isLearner and any(
            one.learner for one in database.members().values()
        ):
            # etcd allows one learner by default.  The present learner becomes a voter
            # by itself, and then the client can add the next one.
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
        """
        Check that the peer URL `url` is free for the member `node_id`.

        @raise EtcdError: another member has the same address.
        """
        for member in self.backend.database.members().values():
            if member.id != node_id and read_url(member.url)[1:] == read_url(url)[1:]:
                raise errors.peer_url_exists()

    @inlineCallbacks
    def remove(
        self, request: MemberRemoveRequest, caller: Caller
    ) -> Steps[MemberRemoveResponse]:
        """Serve `MemberRemove`: remove a member, and return the remaining ones."""
        yield self.backend.linearize(caller, [ADMIN])
        yield self.backend.database.remove_member(self.backend.node_of(request.ID))
        return MemberRemoveResponse(header=self._header(), members=self._members())

    @inlineCallbacks
    def update(
        self, request: MemberUpdateRequest, caller: Caller
    ) -> Steps[MemberUpdateResponse]:
        """Serve `MemberUpdate`: change a member's peer URL, from its next start on."""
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
        """
        Serve `MemberPromote`, which changes nothing: learners become voters by
        themselves.  The call succeeds if the given learner has become one.
        """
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
