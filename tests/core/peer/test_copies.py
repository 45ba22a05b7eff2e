"""Two processes with the data directory of one member."""

import pytest
from attrs import evolve

from kvdb.core.peer.handshake import RefusalCode
from kvdb.core.wal.starts import Starts
from tests.core.peer.network import Member, Network, heartbeat, host, url


def member_2(network, at, *starts):
    member = Member(network, 2, members=(1, 2))
    member.node = at
    member.identity = evolve(member.identity, starts=Starts(len(starts), starts))
    return member.start()


def connected(starts=(11, 12)):
    network = Network()
    other = Member(network, 1, members=(1, 2)).start()
    original = member_2(network, 2, *starts)
    network.run(1)
    return network, other, original


@pytest.mark.parametrize(
    ("known", "starts"), [((11, 12), (11, 12, 13)), ((11, 12), (11, 13)), ((), (13,))]
)
def test_a_copy_is_refused_with_both_addresses(known, starts):
    network, other, original = connected(known)
    copy = member_2(network, 9, *starts)
    network.run(1)
    _, refusal = copy.refusals[-1]
    assert refusal.code is RefusalCode.ROLLED_BACK
    assert url(2) in refusal.text and host(9) in refusal.text
    original.say(1, heartbeat(2, 1))
    network.run()
    assert (len(other.received), original.events) == (1, [("connected", 1)])
    network.kill(host(2))
    network.run(10)
    assert copy.peers.connected() == []


@pytest.mark.parametrize(("at", "seconds"), [(2, 0.3), (9, 8)])
def test_a_restart_after_a_power_loss_is_no_copy(at, seconds):
    network, _, original = connected()
    for transport in network.ends(host(2), host(1)):
        transport.write = transport.writeSequence = lambda _: None
    original.peers._tick_call.cancel()
    original.peers._links[1]._stopped = True
    del network.listeners[host(2)]
    restarted = member_2(network, at, 11, 12, 13)
    network.run(seconds)
    assert restarted.peers.connected() == [1]
    assert {one.code for _, one in restarted.refusals} == {RefusalCode.STILL_CONNECTED}
