"""Members that verify each other's certificates, on real sockets."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from twisted.internet import reactor as default_reactor
from twisted.logger import capturedLogs

from kvdb.core.node.settings import NodeSettings
from kvdb.core.peer.addresses import tcp_dial
from kvdb.core.peer.handshake import MemberIdentity, Refusal, RefusalCode
from kvdb.core.peer.peers import Peers
from kvdb.core.raft.messages import Message, MessageType, Snapshot
from kvdb.core.tls.settings import TLSFiles
from kvdb.server.config.settings import Settings
from kvdb.server.host import RealHost
from kvdb.server.security import Security
from tests.core.peer.network import heartbeat
from tests.core.peer.socket_nodes import STEADY, Node, until
from tests.support.certificates import CLIENT, SERVER, Authority, Pair
from tests.support.timeouts import timed

reactor: Any = default_reactor
HERE = "127.0.0.1"


class Member(Node):
    """
    A member with TLS.

    @ivar refusals: received from the members that it dialled.
    """

    def __init__(
        self,
        number: int,
        pair: Pair | None,
        authority: Authority,
        host: str = HERE,
    ) -> None:
        super().__init__(number)
        self.refusals: list[Refusal] = []
        scheme = "http" if pair is None else "https"
        self.url = f"{scheme}://{host}:{self.port}"
        self.identity = MemberIdentity(number, 1, 1, self.url)
        named = None
        if pair is not None:
            named = TLSFiles(
                prefix="peer-",
                cert=pair.cert,
                key=pair.key,
                ca=authority.path,
                client_cert_auth=True,
            )
        settings = Settings(
            node_id=number,
            cluster={number: self.url},
            join=False,
            data_dir="/nowhere",
            listen_host=HERE,
            port=0,
            max_key_bytes=1,
            max_value_bytes=1,
            node=NodeSettings(),
            peer_tls=named,
        )
        self.host = RealHost(reactor, None)
        self.security = security = Security(self.host, settings, lambda why: None)
        security.startService()
        self.logged: list[str] = []
        security._warnings.log = type(
            "Log", (), {"warn": lambda _, form, text: self.logged.append(text)}
        )()
        listen = self._listen
        self.peers = Peers(
            reactor,
            Random(number),
            self,
            lambda factory: listen(security.for_members(self.url, factory)),
            security.dial(tcp_dial(reactor)),
            STEADY,
            authenticator=security.authenticator(self.url),
        )

    def refused(self, node_id: int, refusal: Refusal) -> None:
        self.refusals.append(refusal)

    @property
    def warnings(self) -> str:
        """Its log messages about peers."""
        return str(self.peers._warned)


@asynccontextmanager
async def running(*members: Member) -> AsyncIterator[None]:
    """Run members that know each other."""
    urls = {member.identity.node_id: member.url for member in members}
    try:
        for member in members:
            member.peers.startService()
            member.peers.set_members(urls)
        yield
    finally:
        for member in members:
            await member.peers.stopService()
            member.security.stopService()
            member.host.close()


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ca")


@pytest.fixture
def other_ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "other", "another CA")


def connected(one: Member, other: Member) -> Callable[[], bool]:
    return lambda: other.identity.node_id in one.peers.connected()


def both_ways(a: Member, b: Member) -> Callable[[], bool]:
    return lambda: connected(a, b)() and connected(b, a)()


@timed
async def test_messages_and_a_snapshot(authority: Authority) -> None:
    a = Member(1, authority.issue(HERE), authority)
    b = Member(2, authority.issue("localhost"), authority, "localhost")
    async with running(a, b):
        await until(both_ways(a, b))
        a.peers.send(2, [heartbeat(1, 2, n) for n in range(100)])
        await until(lambda: len(b.received) == 100)
        chunks = [bytes([n]) * (256 << 10) for n in range(40)]
        message = Message(MessageType.SNAP, 2, 1, snapshot=Snapshot(1, 1))
        await a.peers.send_snapshot(2, message, iter(chunks))
        assert b.sink.data == b"".join(chunks)


@timed
async def test_a_peer_with_another_ca(
    authority: Authority, other_ca: Authority
) -> None:
    """Both refuse, and log the reason."""
    a = Member(1, authority.issue(HERE), authority)
    b = Member(2, other_ca.issue(HERE), other_ca)
    async with running(a, b):
        for one in (a, b):
            await until(
                lambda one=one: "it is not signed by a trusted CA" in one.warnings  # type: ignore[misc]
            )
            await until(lambda one=one: any("handshake with" in t for t in one.logged))  # type: ignore[misc]
        assert a.peers.connected() == b.peers.connected() == []
    assert a.received == b.received == []


@timed
async def test_a_peer_with_the_wrong_host_name(
    authority: Authority,
) -> None:
    a = Member(1, authority.issue(HERE), authority)
    b = Member(2, authority.issue("10.0.0.2"), authority)
    async with running(a, b):
        await until(
            lambda: (
                f"the certificate is valid for 10.0.0.2, and not for {HERE}"
                in a.warnings
            )
        )
        # The dialling side gets the reason.
        await until(lambda: bool(b.refusals))
        [refusal] = b.refusals[:1]
        assert refusal.code is RefusalCode.WRONG_CERTIFICATE
        assert "the certificate that was shown is valid for 10.0.0.2" in refusal.text
        assert "refused" in a.warnings
        assert a.peers.connected() == b.peers.connected() == []


@timed
async def test_a_peer_that_claims_another_id(authority: Authority) -> None:
    """The key of one member is not valid for another host."""
    a = Member(1, authority.issue(HERE), authority)
    victim = Member(2, authority.issue("localhost"), authority, "localhost")
    thief = Member(3, authority.issue(HERE), authority)
    thief.identity = MemberIdentity(2, 1, 1, victim.url)
    async with running(a, victim):
        await until(both_ways(a, victim))
        thief.peers.startService()
        thief.peers.set_members({1: a.url})
        await until(lambda: bool(thief.refusals))
        assert thief.refusals[0].code is RefusalCode.WRONG_CERTIFICATE
        assert "localhost" in thief.refusals[0].text
        await thief.peers.stopService()
        assert both_ways(a, victim)()
    thief.security.stopService()
    thief.host.close()


@timed
async def test_a_lost_member_is_told_although_another_host_has_its_id(
    authority: Authority,
) -> None:
    survivor = Member(1, authority.issue(HERE), authority)
    lost = Member(2, authority.issue(HERE), authority)
    lost.identity = MemberIdentity(2, 5, 7, lost.url)
    refusal = Refusal(RefusalCode.ABANDONED_MEMBER, "lost", abandoned_ids=(7, 5))
    survivor.judge = lambda hello: refusal
    async with running(survivor, lost):
        survivor.peers.set_members({})
        survivor.peers.set_members({2: f"https://localhost:{lost.port}"})
        await until(lambda: bool(lost.refusals))
        assert lost.refusals[0] == refusal


@timed
async def test_certificates_are_checked_again_after_a_membership_change(
    authority: Authority,
) -> None:
    """A member's host is verified once the membership has its URL."""
    a = Member(1, authority.issue(HERE), authority)
    b = Member(2, authority.issue(HERE), authority)
    async with running(a, b):
        await until(both_ways(a, b))
        a.peers.set_members({1: a.url})
        a.peers.set_members({1: a.url, 2: f"https://localhost:{b.port}"})
        await until(lambda: bool(b.refusals))
        assert b.refusals[0].code is RefusalCode.WRONG_CERTIFICATE


@timed
async def test_plain_and_tls_peers(authority: Authority) -> None:
    """Each side logs what the other one uses."""
    plain = Member(1, None, authority)
    tls = Member(2, authority.issue(HERE), authority)
    urls = {1: f"https://{HERE}:{plain.port}", 2: f"http://{HERE}:{tls.port}"}
    try:
        for one in (plain, tls):
            one.peers.startService()
        plain.peers.set_members(urls)  # it expects http
        await until(lambda: bool(plain.refusals))
        text = plain.refusals[0].text
        assert "its peer URL in the membership must be https://" in text
        assert "it sent plain text to the peer URL, which requires TLS" in str(
            tls.logged
        )
        tls.peers.set_members(urls)  # it expects https
        await until(lambda: "does not use TLS on this port" in tls.warnings)
        await until(lambda: "it speaks TLS" in plain.warnings)
    finally:
        for one in (plain, tls):
            await one.peers.stopService()
            one.security.stopService()
            one.host.close()


@timed
async def test_https_peers_require_a_certificate(authority: Authority) -> None:
    plain = Member(1, None, authority)
    tls = Member(2, authority.issue(HERE), authority)
    async with running(plain, tls):
        await until(lambda: "--peer-cert-file: required" in plain.warnings)


@timed
async def test_a_certificate_without_client_usage(authority: Authority) -> None:
    """Certificates of members are for servers and for clients."""
    a = Member(1, authority.issue(HERE), authority)
    b = Member(2, authority.issue(HERE, usages=(SERVER,)), authority)
    c = Member(3, authority.issue(HERE, usages=(CLIENT,)), authority)
    async with running(a, b, c):
        await until(connected(a, b))
        await until(lambda: "extended key usage" in str(a.logged))
        await until(lambda: "its extended key usage" in a.warnings)
        assert not connected(b, a)()


@timed
async def test_closed_port(authority: Authority) -> None:
    """It is detected as closed, which speeds up elections."""
    a = Member(1, authority.issue(HERE), authority)
    async with running(a):
        with capturedLogs() as logs:
            a.peers.set_members({2: f"https://{HERE}:1"})
            await until(lambda: ("process gone", 2) in a.events)
        assert any("onnection was refused" in one.get("what", "") for one in logs)


@timed
async def test_a_certificate_for_the_former_url(authority):
    a = Member(1, authority.issue(HERE), authority)
    b = Member(2, authority.issue(HERE), authority)
    async with running(a, b):
        await until(both_ways(a, b))
        moved = {2: b.url.replace(HERE, "127.0.0.9")}
        a.peers.set_members(moved)
        b.peers.send(1, [heartbeat(2, 1)])
        await until(lambda: a.received or b.refusals)
        assert not b.refusals
        a.peers.former_urls.reached(2)
        a.peers.set_members(moved)
        await until(lambda: b.refusals)
