"""Snapshots, each over its own connection."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import capturedLogs
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.peer.codec import encode_message
from kvdb.core.peer.connection import PeerSettings
from kvdb.core.peer.framing import FrameType, ProtocolError, encode_frame
from kvdb.core.peer.snapshots import (
    MAX_CHUNK_BYTES,
    MAX_RESULT_BYTES,
    ResultCode,
    SnapshotDeclined,
    SnapshotFailed,
    decode_result,
    encode_result,
)
from kvdb.core.raft.messages import ConfState, Entry, Message, MessageType, Snapshot
from tests.core.peer.network import Member, Network, Sink, heartbeat, host

STATE = [bytes([n]) * 100_000 for n in range(10)]


def snap(from_: int = 1, to: int = 2) -> Message:
    snapshot = Snapshot(9, 3, ConfState(voters=(1, 2)))
    return Message(MessageType.SNAP, to, from_, term=3, snapshot=snapshot)


class DiskBroke(Exception):
    """An exception of a sink or a source of chunks."""


class Streaming(SynchronousTestCase):
    """Member 1 sends, member 2 receives, member 3 is idle."""

    def setUp(self) -> None:
        self.network = Network()
        self.a, self.b, self.c = (
            Member(self.network, node, members=(1, 2, 3)).start() for node in (1, 2, 3)
        )
        self.network.run(1.0)
        self.sink = Sink()
        self.b.sink = self.sink
        self.read = 0

    def source(self, chunks: Iterable[bytes] = STATE) -> Iterator[bytes]:
        for chunk in chunks:
            self.read += 1
            yield chunk

    def send(
        self, chunks: Iterable[bytes] = STATE, sender: Member | None = None
    ) -> Deferred[None]:
        sender = sender or self.a
        return sender.peers.send_snapshot(2, snap(sender.node), self.source(chunks))

    def failed(self, sent: Deferred[None], *parts: str) -> None:
        failure = self.failureResultOf(sent, SnapshotFailed)
        for part in parts:
            self.assertIn(part, failure.getErrorMessage())

    def wire(self) -> Any:
        """The sender's end of the snapshot's connection."""
        ends = self.network.ends(host(1), host(2))
        (end,) = [t for t in ends if t.producer and not t.streaming]
        return end

    def idle(self) -> None:
        """Nothing is in progress, and the next snapshot succeeds."""
        self.network.run(3.0)
        self.assertEqual(dict(self.a.peers.transfers.sending), {})
        self.assertIsNone(self.b.peers.transfers.receiving)
        self.b.sink = Sink()
        again = self.send([b"again"])
        self.network.run()
        self.successResultOf(again)
        self.assertEqual(self.b.sink.data, b"again")


class Success(Streaming):
    def test_the_message_is_followed_by_the_whole_state(self) -> None:
        sent = self.send()
        self.network.run()
        self.successResultOf(sent)
        self.assertEqual(self.b.offers, [snap()])
        self.assertEqual(self.sink.data, b"".join(STATE))
        self.assertTrue(self.sink.finished)
        self.idle()

    def test_empty_state(self) -> None:
        sent = self.send([])
        self.network.run()
        self.successResultOf(sent)
        self.assertTrue(self.sink.finished)

    def test_pieces_of_any_size(self) -> None:
        self.network.piece_bytes = 999
        sent = self.send()
        self.network.run()
        self.successResultOf(sent)
        self.assertEqual(self.sink.data, b"".join(STATE))

    def test_success_is_reported_after_the_install(self) -> None:
        installing: Deferred[None] = Deferred()
        self.sink.finishing = lambda: installing
        sent = self.send()
        self.network.run(60.0)
        self.assertNoResult(sent)
        installing.callback(None)
        self.network.run()
        self.successResultOf(sent)
        self.idle()

    def test_the_connection_is_closed_after_success(self) -> None:
        before = len(self.network.transports)
        self.send()
        self.network.run()
        self.assertEqual(len(self.network.transports), before)

    def test_progress(self) -> None:
        taking: Deferred[None] = Deferred()
        self.sink.taking = lambda: taking
        now = self.network.now()
        self.send()
        self.network.run()
        out = self.a.peers.transfers.sending[2]
        into = self.b.peers.transfers.receiving
        assert into is not None, "it is under way"
        self.assertEqual((out.started_at, into.started_at), (now, now))
        self.assertEqual((into.from_id, into.bytes_received), (1, 100_000))
        self.assertGreater(out.bytes_sent, 100_000)


class BackPressure(Streaming):
    def test_backpressure_of_a_slow_sink(self) -> None:
        waiting: list[Deferred[None]] = []

        def taking() -> Deferred[None]:
            waiting.append(Deferred())
            return waiting[-1]

        self.sink.taking = taking
        sent = self.send()
        for taken in range(1, len(STATE) + 1):
            self.network.run()
            self.assertEqual(self.sink.chunks, taken)
            self.assertLessEqual(self.read, taken + 2)
            waiting.pop().callback(None)
        self.network.run()
        self.successResultOf(sent)

    def test_backpressure_of_a_slow_network(self) -> None:
        self.network.latency = 0.01
        self.send()
        for _ in range(30):
            self.network.run(0.01)
            self.assertLessEqual(self.read, self.sink.chunks + 1)
        self.assertGreater(self.read, 3)

    def test_heartbeats_are_not_delayed(self) -> None:
        self.sink.taking = Deferred
        self.send()
        self.network.run()
        self.a.say(2, heartbeat(1, 2))
        self.network.run()
        self.assertEqual(len(self.b.received), 1)

    def test_a_slow_sink_does_not_time_out(self) -> None:
        waiting: list[Deferred[None]] = []

        def taking() -> Deferred[None]:
            waiting.append(Deferred())
            return waiting[-1]

        self.sink.taking = taking
        sent = self.send(STATE[:2])
        self.network.run(25.0)
        waiting.pop().callback(None)
        self.network.run(25.0)
        waiting.pop().callback(None)
        self.network.run()
        self.successResultOf(sent)

    def test_a_slow_sink_does_not_time_out_the_sender(self) -> None:
        impatient = PeerSettings(snapshot_progress_seconds=5.0)
        d = Member(self.network, 4, members=(1, 4), settings=impatient).start()
        self.a.know(1, 2, 3, 4)
        self.network.run(1.0)
        taking: Deferred[None] = Deferred()
        assert d.sink is not None
        d.sink.taking = lambda: taking
        sent = self.a.peers.send_snapshot(4, snap(to=4), self.source(STATE[:1]))
        self.network.run(20.0)
        taking.callback(None)
        self.network.run()
        self.successResultOf(sent)

    def test_the_sender_waits_for_a_receiver_that_is_alive(self) -> None:
        taking: Deferred[None] = Deferred()
        installing: Deferred[None] = Deferred()
        self.sink.taking = lambda: None if taking.called else taking
        self.sink.finishing = lambda: installing
        sent = self.send()
        for step in (taking, installing):
            self.network.run(310.0, step=1.0)
            self.assertNoResult(sent)
            step.callback(None)
        self.network.run()
        self.successResultOf(sent)

    def test_a_pause_in_reading_is_not_a_silence_of_the_sender(self) -> None:
        taking: Deferred[None] = Deferred()
        self.sink.taking = lambda: None if taking.called else taking
        sent = self.send()
        self.network.run(10.0)
        connection = self.b.peers.transfers.receiving._connection
        taking.callback(None)
        connection.tick(self.network.now())  # before it has read again
        self.network.run()
        self.successResultOf(sent)

    def test_a_receiver_that_fell_silent_gets_more_time(self) -> None:
        for seconds in (4, 30, 300):
            self.b.sink = Sink()
            self.b.sink.taking = Deferred
            sent = self.send()
            self.network.run()
            connection = self.b.peers.transfers.receiving._connection
            connection.send_frame = lambda *frame: None
            self.network.run(seconds + 2.0, step=1.0)
            self.failed(sent, f"silent for {seconds} s")
            connection.abort()
            self.network.run()
        self.idle()
        self.assertEqual(self.a.peers.transfers._silence_seconds, {})


class Refusal(Streaming):
    def test_one_snapshot_at_a_time(self) -> None:
        self.sink.taking = Deferred
        first = self.send()
        self.network.run()
        second = self.send(sender=self.c)
        self.network.run()
        self.failed(second, "busy", "another snapshot")
        self.assertNoResult(first)
        self.assertFalse(self.sink.aborted)

    def test_the_receiver_is_busy_until_the_install_ends(self) -> None:
        installing: Deferred[None] = Deferred()
        self.sink.finishing = lambda: installing
        self.send().addErrback(lambda _: None)
        self.network.run()
        for wire in self.network.ends(host(1), host(2)):
            wire.abortConnection()
        self.network.run(1.0)
        second = self.send(sender=self.c)
        self.network.run()
        failure = self.failureResultOf(second, SnapshotDeclined)
        self.assertIn("busy", failure.getErrorMessage())
        installing.callback(None)
        self.idle()

    def test_a_node_may_refuse_a_snapshot(self) -> None:
        self.b.sink = None
        sent = self.send()
        self.network.run()
        self.failed(sent, "refused", "not now")
        self.assertLess(self.read, len(STATE))
        self.idle()

    def test_one_snapshot_per_member(self) -> None:
        self.sink.taking = Deferred
        self.send()
        self.failed(self.send(), "member 2")

    def test_no_snapshot_to_an_unknown_member(self) -> None:
        sent = self.a.peers.send_snapshot(7, snap(to=7), self.source())
        self.failed(sent, "member 7")
        self.assertEqual(self.read, 0)

    def test_no_snapshot_to_an_invalid_url(self) -> None:
        # Earlier releases accepted such URLs.
        self.a.know(1, 2, 3, 4, urls={4: "http://[::1"})
        sent = self.a.peers.send_snapshot(4, snap(to=4), self.source())
        self.failed(sent, "cannot be dialled")
        self.assertEqual(dict(self.a.peers.transfers.sending), {})

    def test_no_snapshot_after_a_stop(self) -> None:
        self.a.peers.stopService()
        self.failed(self.send())


class Failing(Streaming):
    def test_a_sink_that_raises_fails_the_snapshot(self) -> None:
        def broken() -> None:
            raise DiskBroke("no space")

        self.sink.taking = broken
        sent = self.send()
        self.network.run()
        self.failed(sent, "failed", "no space")
        self.assertTrue(self.sink.aborted)
        self.assertEqual(len(self.flushLoggedErrors(DiskBroke)), 1)
        self.idle()

    def test_a_sink_that_fails_later_fails_the_snapshot(self) -> None:
        taking: Deferred[None] = Deferred()
        self.sink.taking = lambda: taking
        sent = self.send()
        self.network.run()
        taking.errback(Failure(DiskBroke("no space")))
        self.network.run()
        self.failed(sent, "no space")
        self.assertEqual(len(self.network.ends(host(2), host(1))), 2)
        self.assertTrue(self.sink.aborted)
        self.assertEqual(len(self.flushLoggedErrors(DiskBroke)), 1)
        self.idle()

    def test_a_failed_install_is_reported(self) -> None:
        def later() -> Deferred[None]:
            failed: Deferred[None] = Deferred()
            failed.errback(Failure(DiskBroke("no rename")))
            return failed

        def now() -> None:
            raise DiskBroke("no rename")

        for finishing in (later, now):
            self.b.sink = sink = Sink()
            sink.finishing = finishing
            sent = self.send()
            self.network.run()
            self.failed(sent, "no rename")
            self.assertFalse(sink.aborted)
        self.assertEqual(len(self.flushLoggedErrors(DiskBroke)), 2)
        self.idle()

    def test_a_node_that_raises_at_the_offer_fails_the_snapshot(self) -> None:
        def begin_snapshot(message: Message) -> Sink:
            raise DiskBroke("no directory")

        self.patch(self.b, "begin_snapshot", begin_snapshot)
        d = Member(self.network, 4, members=(1, 4))
        self.patch(d, "begin_snapshot", begin_snapshot)
        self.a.know(1, 2, 3, 4)
        d.start()
        self.network.run(1.0)
        sent = self.a.peers.send_snapshot(4, snap(to=4), self.source())
        self.network.run()
        self.failed(sent, "no directory")
        self.assertEqual(len(self.flushLoggedErrors(DiskBroke)), 1)

    def test_errors_of_the_source_propagate(self) -> None:
        def broken() -> Iterator[bytes]:
            yield STATE[0]
            raise DiskBroke("bad sector")

        sent = self.send(broken())
        self.network.run()
        self.failureResultOf(sent, DiskBroke)
        self.assertTrue(self.sink.aborted)
        self.idle()

    def test_an_oversized_chunk_is_an_error(self) -> None:
        sent = self.send([bytes(MAX_CHUNK_BYTES + 1)])
        self.network.run()
        self.failureResultOf(sent, ValueError)
        self.assertTrue(self.sink.aborted)

    def test_a_lost_connection_fails_both_sides(self) -> None:
        self.sink.taking = Deferred
        sent = self.send()
        self.network.run()
        self.wire().abortConnection()
        self.network.run(2.5)
        self.failed(sent)
        self.assertTrue(self.sink.aborted)
        self.idle()

    def test_cancellations_by_an_aborted_sink_are_not_logged(self) -> None:
        taking: Deferred[None] = Deferred()
        self.sink.taking = lambda: taking
        self.send().addErrback(lambda _: None)
        self.network.run()
        self.wire().abortConnection()
        self.network.run(2.5)
        taking.cancel()
        self.assertEqual(self.flushLoggedErrors(CancelledError), [])

    def test_unreachable_receiver(self) -> None:
        self.network.kill(host(2))
        sent = self.send()
        self.network.run()
        self.failed(sent, "refused")
        self.assertEqual(self.read, 0)

    def test_a_vanished_receiver_is_detected_within_seconds(self) -> None:
        self.sink.taking = Deferred
        sent = self.send()
        self.network.run()
        self.network.sever(host(1), host(2))
        self.network.run(6.0)
        self.failed(sent, "silent")

    def test_a_vanished_sender_frees_the_receiver(self) -> None:
        self.network.latency = 0.01
        sent = self.send()
        while not self.sink.chunks:
            self.network.run(0.01)
        self.network.sever(host(1), host(2))
        self.network.run(6.0)
        self.assertTrue(self.sink.aborted)
        self.assertIsNone(self.b.peers.transfers.receiving)
        self.failed(sent)

    def test_stopping_the_sender_fails_the_snapshot(self) -> None:
        self.sink.taking = Deferred
        sent = self.send()
        self.network.run()
        stopped = self.a.peers.stopService()
        self.failed(sent, "stopping")
        self.network.run()
        self.successResultOf(stopped)
        self.network.run(2.5)
        self.assertTrue(self.sink.aborted)

    def test_stopping_the_sender_while_dialling_fails_the_snapshot(self) -> None:
        self.network.sever(host(1), host(2))
        sent = self.send()
        for member in (self.a, self.b, self.c):
            member.peers.stopService()
        self.failed(sent, "stopping")
        self.network.run(2.9)
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_stopping_the_receiver_fails_the_snapshot(self) -> None:
        self.sink.taking = Deferred
        sent = self.send()
        self.network.run()
        self.b.peers.stopService()
        self.network.run(4.0)
        self.failed(sent)
        self.assertTrue(self.sink.aborted)


class BadFrames(Streaming):
    """A peer that is accepted and then violates the protocol."""

    def stuck(self) -> Any:
        """Begin a snapshot; the test then writes the sender's bytes."""
        self.sent = self.send([STATE[0]])
        self.sink.taking = lambda: None
        sender = self.a.peers.transfers.sending[2]
        self.patch(type(sender), "resumeProducing", lambda _: None)
        self.network.run()
        return self.wire().protocol

    def check_broken(self) -> None:
        with capturedLogs() as logs:
            self.network.run()
        self.assertTrue(any("broke" in log.get("what", "") for log in logs), logs)
        self.failed(self.sent)
        self.assertIsNone(self.b.peers.transfers.receiving)

    def test_a_second_begin_frame(self) -> None:
        self.stuck().send_frame(FrameType.SNAPSHOT_BEGIN, encode_message(snap()))
        self.check_broken()
        self.assertTrue(self.sink.aborted)

    def test_an_empty_chunk(self) -> None:
        self.stuck().send_frame(FrameType.SNAPSHOT_CHUNK)
        self.check_broken()

    def test_an_oversized_received_chunk(self) -> None:
        self.stuck().send_frame(FrameType.SNAPSHOT_CHUNK, bytes(MAX_CHUNK_BYTES + 1))
        self.check_broken()

    def test_an_end_with_another_length(self) -> None:
        self.stuck().send_frame(FrameType.SNAPSHOT_END, b"end")
        self.check_broken()

    def test_an_unexpected_frame_type(self) -> None:
        self.stuck().send_frame(FrameType.MESSAGES, encode_message(heartbeat(1, 2)))
        self.check_broken()
        self.assertEqual(self.b.received, [])

    def test_data_after_the_end(self) -> None:
        self.sink.finishing = Deferred
        sent = self.send([])
        self.network.run()
        ends = self.network.ends(host(1), host(2))
        newest = ends[-1].protocol
        for kind in (FrameType.SNAPSHOT_CHUNK, FrameType.SNAPSHOT_END):
            newest.send_frame(kind, bytes(12))
        self.network.run()
        self.failed(sent)
        self.assertEqual(self.sink.chunks, 0)
        self.assertFalse(self.sink.aborted)

    def test_an_end_that_does_not_match_the_data(self) -> None:
        self.stuck().send_frame(FrameType.SNAPSHOT_END, bytes(7) + b"\1" + bytes(4))
        self.network.run()
        self.failed(self.sent, "checksum")
        self.assertTrue(self.sink.aborted)
        self.assertFalse(self.sink.finished)

    def test_an_end_with_the_length_but_another_checksum(self) -> None:
        self.stuck().send_frame(FrameType.SNAPSHOT_END, bytes(8) + b"\0\0\0\1")
        self.network.run()
        self.failed(self.sent, "checksum")
        self.assertFalse(self.sink.finished)

    def test_part_of_a_chunk_is_progress(self) -> None:
        connection = self.stuck()
        connection.send_frame = lambda *frame: None  # a PING would wait behind it
        for byte in encode_frame(FrameType.SNAPSHOT_CHUNK, bytes(30)):
            connection.transport.write(bytes([byte]))
            self.network.run(1.0, step=0.5)
        self.assertEqual(self.sink.data, bytes(30))

    def test_a_silent_sender_times_out(self) -> None:
        self.stuck()
        self.network.run(32.0)
        self.failed(self.sent, "no progress")
        self.assertTrue(self.sink.aborted)

    def test_an_invalid_begin_frame(self) -> None:
        for bad in (
            [heartbeat(1, 2)],
            [snap(), snap()],
            [Message(MessageType.SNAP, 2, 1)],
            [snap(from_=3)],
            [snap(to=3)],
            [Message(MessageType.SNAP, 2, 1, entries=[Entry(1, 1)])],
        ):
            network = Network()
            a, b = (Member(network, n, members=(1, 2)).start() for n in (1, 2))
            network.run(1.0)
            sent = a.peers.send_snapshot(2, snap(), iter(()))
            body = b"".join(encode_message(m) for m in bad)
            a.peers.transfers.sending[2]._begin = body
            network.run()
            self.failureResultOf(sent, SnapshotFailed)
            self.assertEqual(b.offers, [], bad)

    def test_an_invalid_response(self) -> None:
        for kind, body in (
            (FrameType.MESSAGES, b"x"),
            (FrameType.SNAPSHOT_RESULT, b""),
            (FrameType.SNAPSHOT_RESULT, encode_result(ResultCode.INSTALLED, "")),
        ):
            self.sink = self.b.sink = Sink()
            self.sink.taking = Deferred
            sent = self.send()
            self.network.run()
            self.wire().other.protocol.send_frame(kind, body)
            self.network.run()
            self.failed(sent, "broke the protocol")
            self.network.run(2.5)

    def test_only_snapshot_messages_are_accepted(self) -> None:
        self.assertRaises(
            AssertionError, self.a.peers.send_snapshot, 2, heartbeat(1, 2), iter(())
        )


class Results(SynchronousTestCase):
    def test_results_round_trip(self) -> None:
        for code in ResultCode:
            self.assertEqual(decode_result(encode_result(code, "né")), (code, "né"))

    def test_long_texts_are_truncated(self) -> None:
        _, text = decode_result(encode_result(ResultCode.FAILED, "x" * 5000))
        self.assertEqual(len(text), MAX_RESULT_BYTES)

    @settings(deadline=None, max_examples=200)
    @given(st.binary(max_size=20))
    def test_any_bytes_decode_or_fail_cleanly(self, body: bytes) -> None:
        try:
            decode_result(body)
        except ProtocolError:
            pass
