"""Messages between members, over connections that are made, lost and made again."""

from __future__ import annotations

from itertools import pairwise
from random import Random
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.peer.codec import encode_message
from kvdb.core.peer.connection import DialledConnection, PeerSettings
from kvdb.core.peer.framing import FrameType
from kvdb.core.peer.links import back_off
from kvdb.core.peer.peers import PeerStatus
from kvdb.core.raft.messages import Entry, EntryType, Message, MessageType, Snapshot
from tests.core.peer.network import Member, Network, append, heartbeat, host, url


class Pair(SynchronousTestCase):
    """Two members that know each other."""

    settings = PeerSettings()

    def setUp(self) -> None:
        self.network = Network()
        self.a, self.b = (
            Member(self.network, node, members=(1, 2), settings=self.settings)
            for node in (1, 2)
        )

    def start(self) -> None:
        self.a.start()
        self.b.start()
        self.network.run(0.5)
        self.assertEqual(self.a.peers.connected(), [2])
        self.assertEqual(self.b.peers.connected(), [1])
        self.a.events.clear()
        self.b.events.clear()

    def crash(self, member: Member) -> None:
        """What its peers observe when a process is killed."""
        self.network.kill(host(member.node))
        self.network.run()


class Delivery(Pair):
    def test_members_are_notified_once_connected(self) -> None:
        self.a.start()
        self.b.start()
        self.network.run(0.5)
        self.assertEqual(self.a.events, [("connected", 2)])
        self.assertEqual(self.b.events, [("connected", 1)])

    def test_messages_arrive_in_order_both_ways(self) -> None:
        self.start()
        there = [heartbeat(1, 2, commit) for commit in range(5)]
        back = [heartbeat(2, 1, commit) for commit in range(5)]
        self.a.say(2, *there[:3])
        self.a.say(2, *there[3:])
        self.b.say(1, *back)
        self.network.run()
        self.assertEqual(self.b.received, [(1, m) for m in there])
        self.assertEqual(self.a.received, [(2, m) for m in back])

    def test_messages_arrive_in_pieces_of_any_size(self) -> None:
        self.network.piece_bytes = 7
        self.start()
        sent = [heartbeat(1, 2, commit, size=commit) for commit in range(30)]
        self.a.say(2, *sent)
        self.network.run()
        self.assertEqual(self.b.received, [(1, m) for m in sent])

    def test_messages_of_one_turn_share_a_frame(self) -> None:
        self.start()
        (wire,) = [t for t in self.network.ends(host(1), host(2)) if t.producer]
        self.a.say(2, heartbeat(1, 2), heartbeat(1, 2), heartbeat(1, 2))
        self.assertEqual(wire.buffer[4], FrameType.MESSAGES)
        self.assertEqual(
            wire.buffer[:4], (3 * len(encode_message(heartbeat(1, 2)))).to_bytes(4)
        )

    def test_tcp_no_delay(self) -> None:
        self.start()
        self.assertTrue(self.network.transports)
        self.assertTrue(all(wire.no_delay for wire in self.network.transports))

    def test_messages_to_unknown_members_are_reported(self) -> None:
        self.start()
        self.a.say(3, heartbeat(1, 3))
        self.assertEqual(self.a.events, [])
        self.network.run()
        self.assertEqual(self.a.events, [("unreachable", 3)])

    def test_messages_before_the_connection_are_dropped_and_reported_once(
        self,
    ) -> None:
        self.a.start()
        for _ in range(3):
            self.a.say(2, heartbeat(1, 2), heartbeat(1, 2))
        self.assertEqual(self.a.events, [], "not within the call")
        self.network.run()
        self.assertEqual(self.a.events.count(("unreachable", 2)), 1)
        self.assertEqual(self.a.peers.status()[2].messages_dropped, 6)
        self.a.say(2, heartbeat(1, 2))
        self.network.run()
        self.assertEqual(self.a.events.count(("unreachable", 2)), 2)

    def test_status_counts_sent_messages(self) -> None:
        self.start()
        message = heartbeat(1, 2)
        self.a.say(2, message, message)
        size = 2 * len(encode_message(message))
        self.assertEqual(
            self.a.peers.status(), {2: PeerStatus(url(2), True, True, 0, 2, 0, size)}
        )

    def test_status_counts_received_messages_of_all_connections(self) -> None:
        self.start()
        size = len(encode_message(heartbeat(2, 1)))
        for number in (1, 2, 3):
            self.b.say(1, heartbeat(2, 1))
            self.network.run()
            self.assertEqual(self.a.peers.status()[2].bytes_received, number * size)
            self.network.sever(host(1), host(2))
            self.network.run()
            self.assertEqual(self.a.peers.status()[2].bytes_received, number * size)
            self.network.heal()
            self.network.run(10)

    def test_counters_are_dropped_with_the_member(self) -> None:
        self.start()
        self.b.say(1, heartbeat(2, 1))
        self.network.run()
        self.a.know()
        self.assertEqual(self.a.peers.status()[2].is_member, False)
        self.b.peers.stopService()
        self.network.run(10)
        self.assertEqual(self.a.peers.status(), {})
        self.assertEqual(self.a.peers._earlier_bytes_received, {})


class BackPressure(Pair):
    settings = PeerSettings(max_queue_bytes=300_000, max_control_bytes=100_000)

    def stall(self) -> list[Any]:
        """Stop reading at member 2; return its ends."""
        ends = self.network.ends(host(2), host(1))
        for wire in ends:
            wire.pauseProducing()
        return ends

    def test_a_full_queue_drops_messages(self) -> None:
        self.start()
        ends = self.stall()
        sent = [append(1, 2, index, size=50_000) for index in range(20)]
        for message in sent:
            self.a.say(2, message)
            self.assertLessEqual(self.a.peers.status()[2].queued_bytes, 300_000)
        self.network.run()
        status = self.a.peers.status()[2]
        self.assertEqual(self.a.events, [("unreachable", 2)])
        self.assertEqual(self.b.received, [])
        for wire in ends:
            wire.resumeProducing()
        self.network.run()
        arrived = 20 - status.messages_dropped
        self.assertEqual(self.b.received, [(1, m) for m in sent[:arrived]])
        self.assertEqual(arrived, 2 + 300_000 // 50_068)
        self.assertEqual(self.a.peers.status()[2].queued_bytes, 0)

    def test_a_full_queue_drops_part_of_a_turn(self) -> None:
        self.start()
        self.stall()
        big = [append(1, 2, index, size=60_000) for index in range(40)]
        self.a.say(2, *big)
        # Frames hold 17 of these: one is in the transport, one waits alone.
        status = self.a.peers.status()[2]
        self.assertEqual((status.messages_sent, status.messages_dropped), (17, 6))

    def test_a_message_may_exceed_the_queue_alone(self) -> None:
        self.start()
        ends = self.stall()
        entry = Entry(1, 1, EntryType.NORMAL, bytes(400_000))
        big = Message(MessageType.APP, 2, 1, entries=[entry])
        self.a.say(2, big)
        self.a.say(2, big)
        self.a.say(2, big)
        self.assertEqual(self.a.peers.status()[2].messages_dropped, 1)
        for wire in ends:
            wire.resumeProducing()
        self.network.run()
        self.assertEqual(self.b.received, [(1, big), (1, big)])

    def test_queued_messages_are_dropped_with_the_connection(self) -> None:
        self.start()
        self.stall()
        for _ in range(5):
            self.a.say(2, append(1, 2, size=50_000))
        self.crash(self.b)
        status = self.a.peers.status()[2]
        self.assertEqual((status.queued_bytes, status.messages_dropped), (0, 3))
        self.assertIn(("unreachable", 2), self.a.events)

    def test_a_new_connection_has_an_empty_queue(self) -> None:
        self.start()
        self.stall()
        for _ in range(5):
            self.a.say(2, append(1, 2, size=50_000))
        for wire in list(self.network.transports):
            wire.abortConnection()
        self.network.run(1.0)
        self.a.say(2, heartbeat(1, 2, 77))
        self.network.run()
        self.assertEqual([m.commit for _, m in self.b.received], [77])

    def test_control_messages_overtake_queued_entries(self) -> None:
        self.start()
        ends = self.stall()
        bulk = [append(1, 2, index, size=100_000) for index in range(3)]
        news = append(1, 2, 3)
        news.entries = ()
        proposal = Message(MessageType.PROP, 2, 1, 1, entries=[Entry(0, 0)])
        answer = Message(MessageType.HEARTBEAT_RESP, 2, 1, 1)
        self.a.say(2, bulk[0])
        self.a.say(2, bulk[1])
        self.a.say(2, bulk[2], news, heartbeat(1, 2, 1), proposal)
        self.a.say(2, answer)
        for wire in ends:
            wire.resumeProducing()
        self.network.run()
        arrived = [m for _, m in self.b.received]
        self.assertEqual(
            arrived,
            [heartbeat(1, 2, 1), answer, *bulk, news, proposal],
        )

    def test_control_messages_of_a_turn_are_sent_first(self) -> None:
        self.start()
        bulk = [append(1, 2, index, size=700_000) for index in range(3)]
        self.a.say(2, *bulk[:2], heartbeat(1, 2, 1), bulk[2])
        self.network.run()
        arrived = [m for _, m in self.b.received]
        self.assertEqual(arrived, [heartbeat(1, 2, 1), *bulk[:2]])

    def test_the_queue_of_control_messages_is_bounded(self) -> None:
        self.start()
        ends = self.stall()
        for index in range(9):
            self.a.say(2, append(1, 2, index, size=70_000))
        dropped = self.a.peers.status()[2].messages_dropped
        self.assertGreater(dropped, 0)
        beats = [heartbeat(1, 2, commit, size=30_000) for commit in range(9)]
        for beat in beats:
            self.a.say(2, beat)
        self.network.run()
        self.assertEqual(self.a.peers.status()[2].messages_dropped, dropped + 6)
        self.assertIn(("unreachable", 2), self.a.events)
        for wire in ends:
            wire.resumeProducing()
        self.network.run()
        arrived = [m for _, m in self.b.received if m.type is MessageType.HEARTBEAT]
        self.assertEqual(arrived, beats[:3])

    def test_send_now_writes_immediately_or_fails(self) -> None:
        proposal = Message(MessageType.PROP, 2, 1, 1, entries=[Entry(0, 0)])
        self.assertFalse(self.a.peers.send_now(proposal), "no connection")
        self.start()
        elsewhere = Message(MessageType.PROP, 3, 1, 1, entries=[Entry(0, 0)])
        self.assertFalse(self.a.peers.send_now(elsewhere))
        ends = self.stall()
        large = Entry(0, 0, data=bytes(100_000))
        first = Message(MessageType.PROP, 2, 1, 1, entries=[large])
        self.assertTrue(self.a.peers.send_now(first))
        self.assertFalse(self.a.peers.send_now(proposal), "it has enough")
        self.assertLess(self.a.peers.status()[2].queued_bytes, 40_000, "its last part")
        self.network.run()
        self.assertEqual((self.a.events, self.a.rooms), ([], []))
        for wire in ends:
            wire.resumeProducing()
        self.network.run()
        self.assertEqual([m for _, m in self.b.received], [first])
        self.assertEqual(self.a.rooms, [2])
        self.assertTrue(self.a.peers.send_now(proposal))


class Loss(Pair):
    def test_a_closed_port_means_that_the_process_has_ended(self) -> None:
        self.start()
        self.network.run(3.0)
        self.crash(self.b)
        self.network.run(0.02)
        self.assertIn(("process gone", 2), self.a.events)

    def test_a_closed_port_is_ignored_while_the_peer_sends(self) -> None:
        self.start()
        self.network.run(3.0)
        del self.network.listeners[host(2)]
        for wire in list(self.network.transports):
            if (
                isinstance(wire.protocol, DialledConnection)
                and wire.protocol.target == 2
            ):
                wire.abortConnection()
        self.network.run(0.5)
        self.assertIn(("disconnected", 2), self.a.events)
        self.assertNotIn(("process gone", 2), self.a.events)
        self.assertEqual(self.b.peers.connected(), [1])

    def test_a_killed_peer_is_detected_immediately(self) -> None:
        self.start()
        self.crash(self.b)
        self.assertEqual(
            [e for e in self.a.events if e[0] == "disconnected"],
            [("disconnected", 2)] * 2,
        )
        self.assertEqual(self.a.peers.connected(), [])

    def test_possibly_lost_messages_are_reported(self) -> None:
        self.start()
        self.crash(self.b)
        self.assertEqual(self.a.events.count(("unreachable", 2)), 1)

    def test_a_vanished_peer_is_detected_within_seconds(self) -> None:
        self.start()
        self.network.sever(host(1), host(2))
        self.network.run(2.5)
        self.assertEqual(self.a.events, [])
        self.network.run(3.0)
        for member, other in ((self.a, 2), (self.b, 1)):
            self.assertEqual(
                [e for e in member.events if e[0] == "disconnected"],
                [("disconnected", other)] * 2,
            )

    def test_a_one_way_partition_is_detected(self) -> None:
        self.start()
        self.network.cut.add((host(1), host(2)))
        self.network.run(6.0)
        self.assertIn(("disconnected", 2), self.a.events)
        self.assertIn(("disconnected", 1), self.b.events)

    def test_idle_members_stay_connected(self) -> None:
        self.start()
        self.network.run(30.0, step=0.1)
        self.assertEqual((self.a.events, self.b.events), ([], []))

    def test_members_reconnect_after_a_partition(self) -> None:
        self.start()
        self.network.sever(host(1), host(2))
        self.network.run(10.0)
        self.network.heal()
        self.network.run(6.0)
        self.a.say(2, heartbeat(1, 2))
        self.b.say(1, heartbeat(2, 1))
        self.network.run()
        self.assertEqual((len(self.a.received), len(self.b.received)), (1, 1))

    def test_a_newer_connection_replaces_the_older(self) -> None:
        self.start()
        # Only one end notices the loss, as after a reboot of a device between them.
        lost = [t for t in self.network.ends(host(1), host(2)) if t.producer]
        lost[0].lose(ConnectionResetError())
        self.network.run(0.5)
        self.a.say(2, heartbeat(1, 2, 5))
        self.network.run()
        self.assertEqual([m.commit for _, m in self.b.received], [5])
        self.assertEqual(self.b.events, [], "the peer was never gone")
        self.assertEqual(len(self.network.ends(host(2), host(1))), 2)


class Again(Pair):
    def tries(self) -> list[float]:
        return [at for own, _, at in self.network.attempts if own == host(1)]

    def test_exponential_backoff_with_jitter(self) -> None:
        random = Random(1)
        for attempt in range(40):
            longest = min(2.0, 0.05 * 2**attempt)
            waits = [back_off(attempt, 0.05, 2.0, random) for _ in range(50)]
            self.assertTrue(all(longest / 2 <= w <= longest for w in waits), attempt)
            self.assertGreater(max(waits) - min(waits), longest / 4)
        back_off(10**9, 0.05, 2.0, random)

    def test_an_absent_member_is_dialled_fast_then_slowly(self) -> None:
        self.a.start()
        self.network.run(20.0)
        tries = self.tries()
        waits = [b - a for a, b in pairwise(tries)]
        self.assertLess(waits[0], 0.07)
        self.assertTrue(all(0.99 <= wait <= 2.02 for wait in waits[-5:]), waits)

    def test_times_depend_only_on_the_random_source(self) -> None:
        self.a.start()
        self.network.run(20.0)
        again = Network()
        Member(again, 1, members=(1, 2)).start()
        again.run(20.0)
        self.assertEqual(again.attempts, self.network.attempts)

    def test_a_stable_connection_resets_the_backoff(self) -> None:
        self.a.start()
        self.network.run(20.0)
        self.b.start()
        self.network.run(5.0)
        self.assertEqual(self.a.peers.connected(), [2])
        self.crash(self.b)
        lost_at, before = self.network.now(), len(self.tries())
        self.network.run(0.1)
        self.assertLess(self.tries()[before] - lost_at, 0.07)

    def test_an_unstable_connection_does_not_reset_the_backoff(self) -> None:
        self.a.start()
        self.network.run(20.0)
        self.b.start()
        self.network.run(0.5)
        self.assertEqual(self.a.peers.connected(), [2])
        self.crash(self.b)
        before = len(self.tries())
        self.network.run(0.9)
        self.assertEqual(len(self.tries()), before)

    def test_a_member_that_dials_is_dialled_back_immediately(self) -> None:
        self.a.start()
        self.network.run(20.0)
        self.b.start()
        self.network.run(0.01)
        self.assertEqual(self.a.peers.connected(), [2])

    def test_a_member_with_a_new_url_is_dialled_there(self) -> None:
        self.b.node = 7
        self.a.start()
        self.b.start()
        self.network.run(0.5)
        self.a.know(1, 2, urls={2: url(7)})
        self.network.run(0.5)
        self.assertEqual(self.a.peers.connected(), [2])
        self.a.say(2, heartbeat(1, 2))
        self.network.run()
        self.assertEqual(len(self.b.received), 1)

    def test_a_member_whose_url_changes_keeps_its_connection(self) -> None:
        self.start()
        before = len(self.network.attempts)
        self.a.know(1, 2, urls={2: url(7)})
        self.network.run(0.5)
        self.assertEqual(self.a.peers.connected(), [2])
        self.assertEqual(len(self.network.attempts), before)
        self.crash(self.b)
        self.network.run(0.5)
        tried = {to for own, to, _ in self.network.attempts[before:] if own == host(1)}
        self.assertEqual(tried, {host(2), host(7)})

    def test_a_member_is_dialled_where_it_listens_until_it_is_restarted(self) -> None:
        self.start()
        self.a.know(1, 2, urls={2: url(7)})
        for transport in self.network.ends(host(1), host(2)):
            transport.lose(ConnectionDone())
            transport.other.lose(ConnectionDone())
        self.network.run(0.5)
        self.assertEqual(self.a.peers.connected(), [2])

    def test_a_failure_is_logged_once_and_again_when_it_differs(self) -> None:
        with capturedLogs() as logs:
            self.a.start()
            self.network.run(20.0)
            self.assertEqual(len(logs), 1, logs)
            self.assertIn("refused", logs[0]["what"])
            self.assertIn(url(2), logs[0]["what"])
            self.network.sever(host(1), host(2))
            self.network.run(20.0)
        self.assertEqual(len(logs), 2, logs)


class InvalidMessages(Pair):
    """Messages that a member may not send."""

    def speak(self, message: Message) -> list[Any]:
        """Send a message from member 1 to member 2; return the log."""
        self.start()
        with capturedLogs() as logs:
            self.a.say(2, heartbeat(1, 2, 1), message)
            self.network.run()
        self.assertEqual(self.b.received, [], "nothing of that frame is believed")
        self.assertIn(("disconnected", 1), self.b.events)
        return [log["what"] for log in logs if "broke" in log.get("what", "")]

    def test_a_message_with_a_wrong_sender_closes_the_connection(self) -> None:
        (what,) = self.speak(heartbeat(3, 2))
        self.assertIn("in the name of member 3", what)

    def test_a_message_with_a_wrong_recipient_closes_the_connection(self) -> None:
        """
        Fault in etcd (#17813): a member processes Raft messages meant for another.
        """
        (what,) = self.speak(heartbeat(1, 3))
        self.assertIn("for member 3", what)

    def test_a_snapshot_message_closes_the_connection(self) -> None:
        snap = Message(MessageType.SNAP, 2, 1, snapshot=Snapshot(1, 1))
        (what,) = self.speak(snap)
        self.assertIn("SNAP", what)

    def test_forwarded_requests_keep_their_sender(self) -> None:
        self.start()
        passed = [
            Message(MessageType.PROP, 2, 3, entries=[Entry(0, 0)]),
            Message(MessageType.READ_INDEX, 2, 3, context=b"c"),
            Message(MessageType.TRANSFER_LEADER, 2, 3),
        ]
        self.a.say(2, *passed)
        self.network.run()
        self.assertEqual(self.b.received, [(1, m) for m in passed])

    def test_messages_in_the_wrong_direction_close_the_connection(self) -> None:
        self.start()
        (inbox,) = [t for t in self.network.ends(host(2), host(1)) if not t.producer]
        inbox.protocol.send_frame(FrameType.MESSAGES, encode_message(heartbeat(2, 1)))
        self.network.run()
        self.assertEqual(self.a.received, [])
        self.assertIn(("disconnected", 2), self.a.events)

    def test_pings_are_not_messages(self) -> None:
        self.start()
        (out,) = [t for t in self.network.ends(host(1), host(2)) if t.producer]
        out.protocol.send_frame(FrameType.SNAPSHOT_CHUNK, b"x")
        self.network.run()
        self.assertIn(("disconnected", 1), self.b.events)
