"""
How a joining member finds its id, when all it knows is its peer URL.

Every member dials every other one, and names the member that it expects in its HELLO.
So the joining member listens at its URL, and takes each HELLO as an offer of an id.  It
then dials the members that made the offers and introduces itself under that id, which
they check as in any handshake.

Rules:

* offers are collected until all listed members have made one, or for long enough that
  all running members have, because one that is behind may offer a removed member's id;
* an id is taken only if a member accepts it and none knows it with another data
  directory, or as removed;
* only offers from the cluster of the listed members count, because another cluster may
  still dial an address that it once had;
* with `needs_data`, no id is taken from a member without data, because the two could
  found an empty cluster beside the real one;
* the instance id must be durable beforehand: a member that accepts it holds the id to
  that data directory from then on.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.escaping import shell_word
from kvdb.core.peer.addresses import Dial
from kvdb.core.peer.certificates import Authenticator, accept_any
from kvdb.core.peer.exchanges import Exchanges, Listen
from kvdb.core.peer.framing import Frame, FrameType, ProtocolError
from kvdb.core.peer.handshake import (
    NO_CLUSTER,
    Hello,
    MemberIdentity,
    Purpose,
    Refusal,
    RefusalCode,
    decode_hello,
    decode_refusal,
    encode_hello,
    encode_refusal,
)
from kvdb.core.peer.rejoining import (
    HAS_NO_DATA,
    RejoinRequest,
    Ruling,
    read_verdict,
    request_frame,
    verdict_frame,
)
from kvdb.core.raft.messages import APPLY_THREAD, NO_NODE
from kvdb.core.store.membership.peer_urls import read_url

log = Logger(namespace="kvdb.peer")

OFFER_SECONDS: Final = 2.5
"""
How long offers are collected after the first one.  It exceeds the longest delay between
a member's attempts to connect (`PeerSettings.retry_most_seconds`).
"""

MAX_OFFERS: Final = 64
"""The most offers that are collected at a time from members that are not listed."""

REMINDER_SECONDS: Final = 30.0
"""The interval at which a waiting member logs again what it is waiting for."""

_NOT_YET: Final = Refusal(
    RefusalCode.OTHER, "it is joining, and accepts members once it has checked its id"
)

_SAME_CLUSTER: Final = (RefusalCode.WRONG_TARGET, RefusalCode.WRONG_INSTANCE)
"""Refusals that a member sends only after it has found the cluster ids equal."""

Response = Hello | Refusal | str
"""The response to a HELLO, or the reason why there was none."""


class IdTaken(Exception):
    """The member at this peer URL has already run with another data directory."""


def _read_greeting(kind: FrameType, body: bytes) -> Hello | Refusal:
    if kind not in (FrameType.HELLO, FrameType.REFUSE):
        raise ProtocolError(f"a {kind.name} frame before a HELLO")
    return decode_hello(body) if kind is FrameType.HELLO else decode_refusal(body)


class IdFinder(Service):
    """
    The service that waits at a joining member's peer URL until it has found the id that
    the cluster has for that URL.

    @ivar result: fires with the member's identity, or fails with `IdTaken`, after the
        service has stopped by itself and released the port.  It never fires if the
        caller stops the service first.
    @ivar waiting_for: what the member is waiting for, as a message for the operator.
    @param url: this member's peer URL.
    @param instance_id: the random id of this member's data directory.
    @param listed: the peer URLs of members of the cluster to join.  If there is none
        besides `url`, any cluster that dials is joined.
    @param needs_data: whether only a member with data may tell this one its id.
    @param advice: what the operator should check first while this member waits.
    """

    def __init__(
        self,
        clock: IReactorTime,
        url: str,
        instance_id: int,
        listed: Collection[str],
        listen: Listen,
        dial: Dial,
        authenticator: Authenticator = accept_any,
        *,
        advice: str,
        needs_data: bool = False,
    ) -> None:
        self.result: Deferred[MemberIdentity] = Deferred()
        self.waiting_for = (
            f"waiting for the cluster to connect to {url} and tell this member its id."
            f"  {advice}.  If it is not added yet, run: kvdbctl member add"
            f" {shell_word(url)}.  Otherwise check that the members run and can reach"
            " that URL"
        )
        self._clock = clock
        self._url = url
        self._instance_id = instance_id
        self._listed = {_place(one): one for one in listed}
        self._listed.pop(_place(url), None)
        self._listen = listen
        self._exchanges = Exchanges(clock, dial)
        self._authenticator = authenticator
        self._needs_data = needs_data
        self._offers: dict[tuple[str, ...], Hello] = {}
        self._collecting: IDelayedCall | None = None
        self._reminder: IDelayedCall | None = None
        self._is_checking = False
        self._taken_before: set[int] = set()

    def startService(self) -> None:
        """Listen at the peer URL.  An error of `listen` is raised to the caller."""
        self._exchanges.listen(self._listen, self._greeted)
        super().startService()
        self._remind()

    def stopService(self) -> Deferred[Any]:
        """Close the port and all connections; the result fires once they are gone."""
        super().stopService()
        for call in (self._collecting, self._reminder):
            if call is not None and call.active():
                call.cancel()
        return self._exchanges.close()

    def _remind(self) -> None:
        log.info("{what}", what=self.waiting_for)
        self._reminder = self._clock.callLater(REMINDER_SECONDS, self._remind)

    def _wait_for(self, what: str) -> None:
        if what != self.waiting_for and self.running:
            self.waiting_for = what
            log.warn("{what}", what=what)

    # Collecting offers.

    def _greeted(self, transport: Any, kind: FrameType, body: bytes) -> Frame:
        if kind is FrameType.REJOIN:
            # Founders with `--rejoin` wait for this from every member of their list.
            return verdict_frame(HAS_NO_DATA)
        if kind is not FrameType.HELLO:
            return FrameType.REFUSE, encode_refusal(_NOT_YET)
        hello = decode_hello(body)
        peer = hello.identity
        refusal = self._authenticator(transport, peer.node_id, peer.url)
        if refusal is not None:
            self._wait_for(f"waiting for a valid certificate: {refusal.text}")
        # Another joining member dials for a snapshot, to check an offer of its own.
        elif (
            hello.purpose is Purpose.MESSAGES
            and peer.cluster_id != NO_CLUSTER
            and NO_NODE < hello.target < APPLY_THREAD
        ):
            self._note_offer(hello)
        return FrameType.REFUSE, encode_refusal(refusal or _NOT_YET)

    def _note_offer(self, hello: Hello) -> None:
        if self._is_checking or not self.running:
            return  # the member dials again
        place = _place(hello.identity.url)
        if place in self._listed or len(self._offers) < MAX_OFFERS:
            self._offers[place] = hello
        if self._collecting is None:
            self._collecting = self._clock.callLater(OFFER_SECONDS, self._check)
        if self._listed and self._listed.keys() <= self._offers.keys():
            self._collecting.reset(0)

    # Checking offers.

    def _check(self) -> None:
        offers = list(self._offers.values())
        self._offers, self._collecting, self._is_checking = {}, None, True
        Deferred.fromCoroutine(self._choose(offers)).addBoth(self._checked)

    def _checked(self, found: MemberIdentity | Failure | None) -> None:
        self._is_checking = False
        if found is not None and self.running:
            self.stopService().addCallback(lambda _: found).chainDeferred(self.result)

    async def _choose(self, offers: Sequence[Hello]) -> MemberIdentity | None:
        """
        Return the identity that `offers` give this member; None to wait for more.

        @raise IdTaken: the offered id belongs to another data directory.
        """
        offers = await self._of_listed_cluster(offers)
        if self._needs_data:
            offers = await self._of_members_with_data(offers)
        # Without the cluster's id, the handshake fails unless the id is a member's.
        responses = await gatherResults(
            [self._introduce(one.identity.url, one, NO_CLUSTER) for one in offers]
        )
        accepted: dict[int, int] = {}
        taken: set[int] = set()
        removed: set[int] = set()
        problem = None
        for offer, response in zip(offers, responses, strict=True):
            if isinstance(response, Hello):
                accepted[offer.target] = response.identity.cluster_id
            elif _is_refusal(response, RefusalCode.WRONG_INSTANCE):
                taken.add(offer.target)
            elif _is_refusal(response, RefusalCode.REMOVED_MEMBER):
                removed.add(offer.target)
            else:
                problem = (
                    f"waiting for member {offer.identity.node_id} at"
                    f" {offer.identity.url} to confirm the id {offer.target}:"
                    f" {response if isinstance(response, str) else response.text}"
                )
        if free := accepted.keys() - taken - removed:
            node_id = max(free)
            return MemberIdentity(
                node_id, self._instance_id, accepted[node_id], self._url
            )
        # The first refusal may come from a member that is about to apply a replacement.
        if {one.target for one in offers} <= taken:
            for node_id in taken & self._taken_before:
                raise IdTaken(
                    f"{self._url} is the peer URL of member {node_id}, which has"
                    " already run with another data directory.  Check that its volume"
                    " is mounted, and start it with that directory (--data-dir); if"
                    f" that is lost, run: kvdbctl member replace {node_id}"
                )
        self._taken_before = taken
        if problem is not None:
            self._wait_for(problem)
        return None

    async def _of_listed_cluster(self, offers: Sequence[Hello]) -> Sequence[Hello]:
        """Return those of `offers` that come from the cluster of the listed members."""
        if not self._listed:
            return offers
        clusters = {
            one.identity.cluster_id
            for one in offers
            if _place(one.identity.url) in self._listed
        }
        if not clusters:
            # The list may name the members by other host names than their peer URLs.
            by_cluster = {one.identity.cluster_id: one for one in offers}
            asked = [(url, n) for url in self._listed.values() for n in by_cluster]
            responses = await gatherResults(
                [self._introduce(url, by_cluster[n], n) for url, n in asked]
            )
            clusters = {
                cluster_id
                for (_, cluster_id), response in zip(asked, responses, strict=True)
                if isinstance(response, Hello) or _is_refusal(response, *_SAME_CLUSTER)
            }
        if not clusters:
            listed = ", ".join(self._listed.values())
            self._wait_for(
                f"waiting for a member in --cluster ({listed}) to connect to"
                f" {self._url}.  Only others do, such as"
                f" {min(one.identity.url for one in offers)}: if that is the cluster to"
                " join, add that URL to --cluster"
            )
        return [one for one in offers if one.identity.cluster_id in clusters]

    async def _of_members_with_data(self, offers: Sequence[Hello]) -> Sequence[Hello]:
        """Return those of `offers` whose members have the data to give a ruling."""
        own = MemberIdentity(NO_NODE, self._instance_id, NO_CLUSTER, self._url)
        frame = request_frame(RejoinRequest(identity=own, has_data=False))
        urls = [one.identity.url for one in offers]
        verdicts = await gatherResults(
            [self._exchanges.ask(url, frame, read_verdict) for url in urls]
        )
        confirmed, problem = [], None
        for offer, verdict in zip(offers, verdicts, strict=True):
            if isinstance(verdict, str) or verdict.ruling is Ruling.UNKNOWN:
                why = verdict if isinstance(verdict, str) else verdict.text
                problem = f"{offer.identity.url}: {why or 'it has none'}"
            else:
                confirmed.append(offer)
        if problem and not confirmed:
            self._wait_for(f"waiting for an id from a member with data ({problem})")
        return confirmed

    def _introduce(self, url: str, offer: Hello, cluster_id: int) -> Deferred[Response]:
        """
        Dial `url`, and greet the member that made `offer` under the id that it offered.
        """
        own = MemberIdentity(offer.target, self._instance_id, cluster_id, self._url)
        # A connection for messages would make the member send some at once.
        hello = Hello(own, offer.identity.node_id, Purpose.SNAPSHOT)
        frame = FrameType.HELLO, encode_hello(hello)
        return self._exchanges.ask(url, frame, _read_greeting)


def _place(url: str) -> tuple[str, ...]:
    """Return the host and port of a peer URL, by which the cluster tells URLs apart."""
    return read_url(url)[1:]


def _is_refusal(response: Response, *codes: RefusalCode) -> bool:
    return isinstance(response, Refusal) and response.code in codes
