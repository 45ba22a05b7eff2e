"""A joining member finds its id by its peer URL, on the in-memory network."""

import pytest
from twisted.internet.protocol import Protocol

from kvdb.core.peer.connection import PeerSettings
from kvdb.core.peer.handshake import NOT_A_PEER_RESPONSE, MemberIdentity
from kvdb.core.peer.joining import OFFER_SECONDS, IdFinder, IdTaken
from kvdb.core.peer.peers import MAX_HANDSHAKES
from tests.core.peer.network import CLUSTER, Endpoint, Member, Network, Port, host, url

HERE = 9
INSTANCE = 77


@pytest.fixture
def network():
    return Network()


def member(network, node, joiner=None, **options):
    """Start one of the members 1 and 2, which knows `joiner` at the URL under test."""
    one = Member(network, node, **options)
    one.know(1, 2, *([joiner] if joiner else []), urls={joiner: url(HERE)})
    return one.start()


def find(network, *listed):
    """Start a finder; return it, and a list that receives its result."""

    def listen(factory):
        network.listeners[host(HERE)] = factory
        return Port(network, host(HERE))

    def dial(target):
        return Endpoint(network, host(HERE), target)

    urls = [url(node) for node in listed]
    finder = IdFinder(network.clock, url(HERE), INSTANCE, urls, listen, dial, advice="")
    results = []
    finder.result.addBoth(results.append)
    finder.startService()
    return finder, results


def as_member(node):
    return [MemberIdentity(node, INSTANCE, CLUSTER, url(HERE))]


def test_every_running_member_dials_while_offers_are_collected():
    assert PeerSettings().retry_most_seconds < OFFER_SECONDS


@pytest.mark.parametrize("node", [3, 2**63 - 1])
@pytest.mark.parametrize("listed", [(), (1,), (2, 1), (HERE, 1), (5, 6, 2)])
def test_the_id_is_learned(network, node, listed):
    member(network, 1, node)
    member(network, 2, node)
    network.run(20)
    _, results = find(network, *listed)
    network.run(5)
    assert results == as_member(node)
    assert host(HERE) not in network.listeners


def test_it_waits_until_it_is_added(network):
    first = member(network, 1)
    finder, results = find(network, 1)
    network.run(100, step=0.1)
    assert not results
    assert f"kvdbctl member add {url(HERE)}" in finder.waiting_for
    first.know(1, 2, 4, urls={4: url(HERE)})
    network.run(1)
    assert results == as_member(4)


def test_the_id_of_another_directory_is_not_taken(network):
    """Even if a member that is behind has no record of that directory."""
    member(network, 1, 3).instances[3] = INSTANCE + 1
    member(network, 2, 3)
    _, results = find(network, 1, 2)
    network.run(10)
    [failure] = results
    assert failure.check(IdTaken)
    assert "kvdbctl member replace 3" in failure.getErrorMessage()


def test_its_own_earlier_attempt_is_no_obstacle(network):
    member(network, 1, 3).instances[3] = INSTANCE
    _, results = find(network, 1)
    network.run(5)
    assert results == as_member(3)


@pytest.mark.parametrize("has_run", [False, True])
def test_a_member_that_is_behind_offers_the_replaced_id(network, has_run):
    member(network, 1, 3).instances[3] = INSTANCE + 1 if has_run else 0
    member(network, 2, 4).removed.add(3)
    network.run(20)
    _, results = find(network, 1, 2)
    network.run(5)
    assert results == as_member(4)


def test_another_cluster_that_still_dials_the_url(network):
    stranger = member(network, 1, 7, cluster=CLUSTER + 1)
    wanted = member(network, 2)
    finder, results = find(network, 2)
    network.run(20)
    assert not results
    assert f"Only others do, such as {url(1)}" in finder.waiting_for
    assert (host(HERE), host(stranger.node)) not in {a[:2] for a in network.attempts}
    wanted.know(2, 3, urls={3: url(HERE)})
    network.run(10)
    assert results == as_member(3)


def test_a_listed_member_vouches_for_one_that_is_not_listed(network):
    member(network, 1, 3)
    member(network, 2)
    _, results = find(network, 2)
    network.run(5)
    assert results == as_member(3)


def test_a_member_that_cannot_be_dialled_back(network):
    member(network, 1, 3)
    listener = network.listeners.pop(host(1))
    finder, results = find(network, 1)
    network.run(10)
    assert not results
    assert f"member 1 at {url(1)} to confirm the id 3" in finder.waiting_for
    network.listeners[host(1)] = listener
    network.run(5)
    assert results == as_member(3)


def test_other_programs_do_not_keep_members_out(network):
    _, results = find(network, 1)
    factory = network.listeners[host(HERE)]
    clients = [Protocol() for _ in range(2 * MAX_HANDSHAKES)]
    for client in clients:
        network.join(client, "other", factory.buildProtocol(None), host(HERE))
    responses = []
    clients[-1].dataReceived = responses.append
    clients[-1].transport.write(b"GET / HTTP/1.1\r\n\r\n")
    network.run()
    assert responses == [NOT_A_PEER_RESPONSE]
    assert len(network.ends(host(HERE), "other")) <= MAX_HANDSHAKES
    member(network, 1, 3)
    network.run(1)
    assert results == as_member(3)


@pytest.mark.parametrize("steps", range(0, 28, 2))
def test_a_stop_at_any_moment_leaves_nothing_behind(network, steps):
    network.latency = 0.1
    first = member(network, 1, 3)
    finder, results = find(network, 2, 1)
    network.run(steps / 10)
    stopped = []
    finder.stopService().addCallback(stopped.append)
    first.peers.stopService()
    network.run(5)
    assert stopped and not results
    assert not (network.clock.getDelayedCalls() or network.transports)
    assert not network.listeners
