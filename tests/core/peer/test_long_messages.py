"""Long frames of messages, which are sent in parts."""

from kvdb.core.peer.connection import PeerSettings
from kvdb.core.peer.framing import MAX_FRAME_BYTES, FrameType
from kvdb.core.peer.links import FRAME_PART_BYTES
from kvdb.core.store.releases import MAX_VERSION
from tests.core.peer.network import Member, Network, append, heartbeat, host

MIB = 1 << 20


def thin_link(version=MAX_VERSION):
    """Two members, the second of that version, with 200 KB a second between them."""
    network = Network()
    a = Member(network, 1, members=(1, 2))
    b = Member(network, 2, members=(1, 2), settings=PeerSettings(max_version=version))
    a.start()
    b.start()
    network.run(0.5)
    network.latency, network.piece_bytes = 0.01, 2000
    return network, a, b


def test_urgent_messages_overtake_a_long_one():
    network, a, b = thin_link()
    long = [append(1, 2, 0, MIB), append(1, 2, 1, MIB), append(1, 2, 2, 100)]
    urgent = [heartbeat(1, 2, commit) for commit in range(3)]
    a.say(2, *long)
    for count, message in enumerate(urgent, 1):
        a.say(2, message)
        network.run(1.5)
        assert b.received == [(1, one) for one in urgent[:count]]
    network.run(20)
    assert b.received == [(1, one) for one in urgent + long]
    assert a.peers.status()[2].queued_bytes == 0


def test_reports_pass_on_a_link_that_is_always_full(monkeypatch):
    network, a, b = thin_link()
    reports = []
    monkeypatch.setattr(b.peers._inboxes[1], "_reported", lambda *r: reports.append(r))
    a.say(2, *(append(1, 2, size=MIB) for _ in range(4)))
    network.run(6)
    assert len(reports) >= 4


def test_a_message_that_is_arriving_is_noticed():
    network, a, b = thin_link(MAX_VERSION)
    message = append(1, 2, size=MIB // 2)
    a.say(2, message)
    for _ in range(10):
        network.run(0.1)
        assert b.peers.receiving_from() == [1]
    network.cut.add((host(1), host(2)))
    network.run(0.1)
    assert b.peers.receiving_from() == [], "nothing more has arrived"
    network.heal()
    network.run(10)
    assert b.received == [(1, message)]
    network.piece_bytes = 5
    for _ in range(30):
        network.run(0.1)
        assert b.peers.receiving_from() == [], "pings and reports do not count"


def test_the_rest_of_a_frame_is_not_sent_on_the_next_connection():
    network, a, b = thin_link()
    a.say(2, append(1, 2, size=MIB))
    network.run(0.5)
    for end in network.ends(host(1), host(2)):
        end.abortConnection()
    network.run(2)
    connection = a.peers._links[2]._open_connection
    messages = [append(1, 2, index, MIB // 2) for index in (1, 2)]
    for message in messages:
        a.say(2, message)
    network.run(15)
    assert b.received == [(1, one) for one in messages]
    assert not connection.finished


def test_parts_are_bounded_like_a_frame():
    network, a, b = thin_link()
    network.latency, network.piece_bytes = 0.0, MIB
    connection = a.peers._links[2]._open_connection
    for _ in range(MAX_FRAME_BYTES // FRAME_PART_BYTES + 1):
        connection.send_frame(FrameType.MESSAGES_PART, bytes(FRAME_PART_BYTES))
    network.run(0.1)
    assert connection.finished and b.received == []
