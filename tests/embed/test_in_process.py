"""A member as a service in the reactor of the tests."""

import atexit
import gc
import resource
import signal
import sys
from unittest.mock import patch

import pytest
from twisted.application.service import MultiService
from twisted.internet import reactor
from twisted.logger import globalLogPublisher

from kvdb.client import TLS, NotTrusted
from kvdb.embed import StartError, service
from kvdb.server.preflight import StartupError
from tests.support.certificates import Authority
from tests.support.processes import PATIENCE, free_ports
from tests.support.timeouts import timed


def process_state():
    return (
        reactor.seconds,
        reactor.nameResolver,
        [signal.getsignal(number) for number in signal.valid_signals()],
        gc.get_threshold(),
        sys.getswitchinterval(),
        resource.getrlimit(resource.RLIMIT_NOFILE),
        list(globalLogPublisher._observers),
    )


@timed
async def test_a_fatal_error_stops_only_the_member(tmp_path):
    """A certificate is given because `kvdb` then handles SIGHUP."""
    authority = Authority(tmp_path / "ca")
    pair = authority.issue("127.0.0.1")
    before, frozen = process_state(), gc.get_freeze_count()
    member = service(
        tmp_path / "data",
        cert_file=pair.cert,
        key_file=pair.key,
        trusted_ca_file=authority.path,
        client_cert_auth=True,
        request_timeout=PATIENCE,
    )
    application = MultiService()
    member.setServiceParent(application)
    application.startService()
    try:
        await member.when_ready()
        async with member.client(timeout=PATIENCE) as client:
            await client.put("/a", "1")
        assert process_state() == before
        assert gc.get_freeze_count() <= frozen  # frozen objects can still be freed
        with (
            patch.object(reactor, "stop") as stop,
            patch.object(atexit, "register") as at,
        ):
            member._tree.node_service.node.stop("it is enough", 0)
            assert await member.when_stopped() == ("it is enough", False)
        assert not stop.called and not at.called
        assert application.running and not member.running
        member.startService()
        await member.when_ready()
        async with member.client(timeout=PATIENCE) as client:
            assert (await client.get("/a")).value == b"1"
    finally:
        await application.stopService()


@timed
async def test_the_client_trusts_its_member_without_the_ca_but_no_other(tmp_path):
    authority = Authority(tmp_path / "ca")
    pair, other = authority.issue("127.0.0.1"), authority.issue("127.0.0.1")
    member = service(tmp_path / "data", cert_file=pair.cert, key_file=pair.key)
    member.startService()
    try:
        await member.when_ready()
        async with member.client(timeout=PATIENCE) as client:
            assert len(await client.members()) == 1
        async with member.client(tls=TLS.from_files(other.cert)) as client:
            with pytest.raises(NotTrusted):
                await client.members()
    finally:
        await member.stopService()


@pytest.mark.slow
@timed
async def test_members_find_each_other_by_name(tmp_path):
    cluster = [f"http://localhost:{port}" for port in free_ports(2)]
    application = MultiService()
    for number in (1, 2):
        member = service(tmp_path / str(number), id=number, cluster=cluster)
        member.setServiceParent(application)
    application.startService()
    try:
        await member.when_ready()
        async with member.client(timeout=PATIENCE) as client:
            assert [one.url for one in await client.members()] == cluster
    finally:
        await application.stopService()


@timed
async def test_a_diverged_member_cannot_start_again(tmp_path):
    member = service(tmp_path)
    member.startService()
    with patch("kvdb.embed.guest_host.log"):
        member._tree.node_service.node.stops.diverged("another hash")
        assert await member.when_stopped() == ("another hash", True)
        with pytest.raises(StartError, match="has diverged"):
            member.startService()
    assert (await member.when_stopped()).is_final


@timed
async def test_an_interrupted_first_start_is_completed_with_another_port(tmp_path):
    member = service(tmp_path)
    with (
        patch("kvdb.embed.guest_host.log"),
        patch(
            "kvdb.core.store.store.Store.open", side_effect=StartupError("interrupted")
        ),
        pytest.raises(StartError, match="interrupted"),
    ):
        member.startService()
    await member.when_stopped()
    member.startService()
    try:
        assert member._tree.status().id in member._tree.node_service.node.members()
        await member.when_ready()
    finally:
        await member.stopService()
