"""
`etcdserverpb.Cluster`: the members.

A member that is added with `isLearner` is a replica, which stays a learner until
`MemberPromote`.  Any other also begins as a learner, unlike in etcd, and becomes a
voter by itself once it has caught up.  For such a joining member, `MemberPromote` only
reports whether that has happened.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define
from twisted.logger import Logger

from kvdb.api.etcd import errors
from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.calls import Caller, Services
from kvdb.api.etcd.messages import (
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
from kvdb.common.tasks import wait_for
from kvdb.core.access.rights import ADMIN, ANY_ROLE
from kvdb.core.database import MembershipRefused
from kvdb.core.store import commands
from kvdb.core.store.membership.peer_urls import read_url, url_problem

log = Logger(namespace="kvdb.etcd")


def url_of(urls: Sequence[str]) -> str:
    """
    Return the peer URL of a request, without a trailing slash. etcd's API allows
    several, but a member of kvdb has exactly one.

    @raise EtcdError: `urls` is not exactly one valid URL.
    """
    if len(urls) != 1 or url_problem(urls[0]) is not None:
        raise errors.bad_member_urls()
    return urls[0].rstrip("/")


def _is_on_its_way(member: commands.Member) -> bool:
    """Whether `member` is joining, or is a replica that has never been started."""
    has_started = bool(member.instance_id or member.name)
    return member.learner and not (member.replica and has_started)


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

    async def list(
        self, request: MemberListRequest, caller: Caller
    ) -> MemberListResponse:
        """
        Serve `MemberList`, as a stale read unless the request sets `linearizable`.
        """
        if request.linearizable:
            await self.backend.linearize(caller, [ANY_ROLE])
        else:
            await self.backend.allow_stale(caller, [ANY_ROLE])
        return MemberListResponse(header=self._header(), members=self._members())

    async def add(self, request: MemberAddRequest, caller: Caller) -> MemberAddResponse:
        """Serve `MemberAdd`: add a learner under the next unused member id."""
        url = url_of(request.peerURLs)
        await self.backend.linearize(caller, [ADMIN])
        database = self.backend.database
        if request.isLearner and any(map(_is_on_its_way, database.members().values())):
            # etcd allows one learner by default.  The client can add the next one once
            # the present one has arrived.  A replica then no longer counts, since it
            # would keep others from joining for good.
            raise errors.too_many_learners()
        node_id = await self._add(url, request.isLearner)
        return MemberAddResponse(
            header=self._header(),
            member=self._member(database.members()[node_id]),
            members=self._members(),
        )

    async def _add(self, url: str, is_replica: bool) -> int:
        """Add a member under the next unused id, and return that id."""
        database = self.backend.database
        while True:
            self._check_url(url, 0)
            node_id = database.next_member_id()
            try:
                await wait_for(database.add_member(node_id, url, replica=is_replica))
                return node_id
            except MembershipRefused:
                if database.next_member_id() == node_id:
                    raise
                # Another member was added under this id in the meantime.

    def _check_url(self, url: str, node_id: int) -> None:
        """
        Check that the peer URL `url` is free for the member `node_id`.

        @raise EtcdError: another member has the same address.
        """
        for member in self.backend.database.members().values():
            if member.id != node_id and read_url(member.url)[1:] == read_url(url)[1:]:
                raise errors.peer_url_exists()

    async def remove(
        self, request: MemberRemoveRequest, caller: Caller
    ) -> MemberRemoveResponse:
        """Serve `MemberRemove`: remove a member, and return the remaining ones."""
        await self.backend.linearize(caller, [ADMIN])
        await wait_for(
            self.backend.database.remove_member(self.backend.node_of(request.ID))
        )
        return MemberRemoveResponse(header=self._header(), members=self._members())

    async def update(
        self, request: MemberUpdateRequest, caller: Caller
    ) -> MemberUpdateResponse:
        """Serve `MemberUpdate`: change a member's peer URL, from its next start on."""
        url = url_of(request.peerURLs)
        await self.backend.linearize(caller, [ADMIN])
        node_id = self.backend.node_of(request.ID)
        if node_id not in self.backend.database.members():
            raise errors.member_not_found()
        self._check_url(url, node_id)
        await wait_for(self.backend.database.update_member(node_id, url))
        return MemberUpdateResponse(header=self._header(), members=self._members())

    async def promote(
        self, request: MemberPromoteRequest, caller: Caller
    ) -> MemberPromoteResponse:
        """
        Serve `MemberPromote`: make a voter of a replica that has caught up.  For a
        joining member, the call succeeds once the leader has promoted it.
        """
        await self.backend.linearize(caller, [ADMIN])
        database = self.backend.database
        node_id = self.backend.node_of(request.ID)
        member = database.members().get(node_id)
        if member is None:
            raise errors.member_not_found()
        if member.replica:
            await wait_for(database.promote_member(node_id))
        elif member.learner:
            raise errors.learner_not_ready()
        elif not database.was_promoted(node_id):
            raise errors.not_a_learner()
        return MemberPromoteResponse(header=self._header(), members=self._members())
