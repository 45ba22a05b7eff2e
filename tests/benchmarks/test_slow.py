"""The suite slow: its links, slow syncs, schedule, goal and report."""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from collections import Counter
from concurrent.futures import Future

import pytest

from benchmarks import report
from benchmarks.__main__ import parse
from benchmarks.goals import goals
from benchmarks.latency import Latency
from benchmarks.process import LOOPBACK, PATIENCE_SECONDS, Failed, Process
from benchmarks.rounds import Results
from benchmarks.slow import links, syncs
from benchmarks.slow.cells import Outcome
from benchmarks.slow.client import LARGE_PUT_STEPS, Call, calls_at, error_of
from benchmarks.slow.links import Link, Relay
from benchmarks.slow.timing import LABELS
from kvdb.api.etcd.messages import LeaseKeepAliveResponse
from tests.benchmarks.command import benchmarks
from tests.support.host import until

needs_strace = pytest.mark.skipif(bool(syncs.absence()), reason=str(syncs.absence()))


def test_a_link_queues_bytes_and_saves_up_no_idle_time():
    link = Link()
    assert link.send(1000, 8000, now=10.0) == 11.0
    assert link.send(500, 8000, now=10.0) == 11.5
    assert link.send(1000, 8000, now=20.0) == 21.0
    assert link.send(1000, None, now=30.0) == 30.0


def connect(port):
    return socket.create_connection((LOOPBACK, port), PATIENCE_SECONDS)


def read_to_end(connection):
    connection.settimeout(PATIENCE_SECONDS)
    with connection.makefile("rb") as file:
        return file.read()


def test_the_relay_throttles_and_delays_both_directions():
    data = os.urandom(10_000)
    with (
        socket.create_server((LOOPBACK, 0)) as server,
        Relay(lambda: {1: os.getpid()}) as relay,
    ):
        server.settimeout(PATIENCE_SECONDS)
        port = relay.forward(2, server.getsockname()[1])
        relay.slow_down(2_000_000, round_trip_seconds=0.06)
        with connect(port) as caller, server.accept()[0] as callee:
            for sender, receiver in ((caller, callee), (callee, caller)):
                began = time.monotonic()
                sender.sendall(data)
                sender.shutdown(socket.SHUT_WR)
                assert read_to_end(receiver) == data
                assert time.monotonic() - began >= 0.04 + 0.03


@pytest.mark.parametrize("pids", [{}, {1: os.getpid()}], ids=["stranger", "member"])
def test_the_relay_closes_a_connection_that_it_cannot_forward(pids):
    with socket.socket() as not_listening, Relay(lambda: pids) as relay:
        not_listening.bind((LOOPBACK, 0))
        with connect(relay.forward(2, not_listening.getsockname()[1])) as caller:
            assert read_to_end(caller) == b""


def test_a_stall_of_the_relay_invalidates_the_measurement(monkeypatch):
    monkeypatch.setattr(links, "MAX_STALL_SECONDS", 0.05)

    def stalling_pids():
        time.sleep(0.2)
        return {}

    with Relay(stalling_pids) as relay:
        relay.slow_down(None, 0.0)
        with connect(relay.forward(2, 0)) as caller:
            read_to_end(caller)
        with pytest.raises(Failed, match="the relay stalled for"):
            until(relay.require_punctual, "the stall is noticed")


TIMED_SYNC = """
import os, sys, time
print(flush=True)
sys.stdin.readline()
began = time.monotonic()
os.fdatasync(os.open("file", os.O_CREAT | os.O_WRONLY))
print(time.monotonic() - began, flush=True)
sys.stdin.readline()
"""


@needs_strace
def test_syncs_are_slowed_down_and_the_process_outlives_strace(tmp_path):
    command = [sys.executable, "-c", TIMED_SYNC]
    process = Process("writer", command, tmp_path, tmp_path / "log", talks=True)
    process.start()
    try:
        process.running.stdout.readline()
        with syncs.slow_syncs(process, 0.1):
            os.write(process.running.stdin.fileno(), b"\n")
            assert float(process.running.stdout.readline()) >= 0.1
        assert process.alive
    finally:
        process.kill()


COUNTED_STOPS = """
import os, resource, sys, threading, time
def count():
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    for _ in range(1000):
        os.getppid()
    print(resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw - before)
thread = threading.Thread(target=count)
thread.start()
thread.join()
began = time.monotonic()
os.fdatasync(os.open("file", os.O_CREAT | os.O_WRONLY))
print(time.monotonic() - began, os.getpid(), flush=True)
sys.stdin.readline()
"""


@needs_strace
def test_a_process_that_strace_starts_is_stopped_only_at_its_syncs(tmp_path):
    command = [*syncs.slow_syncs_prefix(0.1), sys.executable, "-c", COUNTED_STOPS]
    process = Process("writer", command, tmp_path, tmp_path / "log", talks=True)
    process.start()
    try:
        # Each stop is a context switch, and a traced call would have two.
        assert int(process.running.stdout.readline()) < 100
        seconds, pid = process.running.stdout.readline().split()
        assert float(seconds) >= 0.1
        assert int(pid) == process.running.pid
        syncs.require_filtered(process)
    finally:
        process.kill()


@needs_strace
def test_a_process_without_the_filter_invalidates_the_measurement(tmp_path):
    command = [sys.executable, "-c", TIMED_SYNC]
    process = Process("writer", command, tmp_path, tmp_path / "log", talks=True)
    process.start()
    try:
        process.running.stdout.readline()
        with pytest.raises(Failed, match="does not trace"):
            syncs.require_filtered(process)
        with syncs.slow_syncs(process, 0.1), pytest.raises(Failed, match="no seccomp"):
            syncs.require_filtered(process)
    finally:
        process.kill()


def test_a_missing_strace_is_reported_with_its_package(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "apt-get install strace" in syncs.absence()


@pytest.mark.parametrize("large_values", [False, True])
def test_every_member_gets_the_same_requests(large_values):
    sent = Counter(
        request
        for step in range(3 * LARGE_PUT_STEPS)
        for request in calls_at(step, 3, large_values=large_values)
    )
    for index in range(3):
        assert [sent[call, index] for call in Call] == [30, 30, 30, int(large_values)]


@pytest.mark.parametrize(("ttl", "error"), [(20, None), (0, "the lease has expired")])
def test_the_renewal_of_a_lost_lease_counts_as_failed(ttl, error):
    future = Future()
    future.set_result(LeaseKeepAliveResponse(ID=1, TTL=ttl).SerializeToString())
    assert error_of(Call.RENEWAL, future) == error


def test_kvdb_must_fail_no_more_than_etcd_in_each_cell(tmp_path):
    latencies = {"put": Latency(2000, 3000, 4000, 5000)}
    results = Results(
        outcomes=[
            Outcome("sync-0.1s", "kvdb-grpc", 200, {}, 0, latencies),
            Outcome("sync-0.1s", "etcd-grpc", 200),
            Outcome("sync-1s", "kvdb-grpc", 200, {"put: a": 2, "get: b": 1}, 4),
            Outcome("sync-1s", "etcd-grpc", 200, {"put: a": 2}),
            Outcome("sync-3s", "kvdb-grpc", 200),
            Outcome("sync-3s", "etcd-grpc", problem="it did not start"),
        ]
    )
    settings = parse(["--suites", "slow", "--cells", "sync-0.1s,sync-1s,sync-3s"])
    judged = goals(results, settings)
    assert [(goal.measured, goal.verdict) for goal in judged] == [
        (0.0, "met"),
        (0.5, "missed"),
        (None, "not measured"),
    ]
    report.write(results, judged, {}, {}, tmp_path)
    text = (tmp_path / "results.md").read_text()
    assert "| sync-0.1s | kvdb-grpc | 200 | 0 | 0 | 2.00 (5.00) |" in text
    assert "| sync-1s | kvdb-grpc | 200 | 1.50 | 4 |" in text
    assert "| sync-3s: etcd-grpc | it did not start |" in text


@pytest.mark.slow
def test_real_members_reach_each_other_only_through_the_relay(tmp_path):
    done = benchmarks(
        *("--suites", "slow", "--systems", "kvdb-grpc", "--cells", "rtt-300ms"),
        *("--slow-seconds", "1", "--output", str(tmp_path)),
    )
    assert done.returncode == 0, done.stdout + done.stderr
    (outcome,) = json.loads((tmp_path / "results.json").read_text())["outcomes"]
    assert outcome["requests"] == 9
    assert outcome["latencies"]["put"]["p50"] >= 300_000


@pytest.mark.slow
@needs_strace
def test_the_latencies_in_three_zones_include_round_trips_and_syncs(tmp_path):
    done = benchmarks(
        *("--suites", "slow", "--systems", "kvdb-grpc", "--cells", "zones"),
        *("--slow-seconds", "1", "--output", str(tmp_path)),
    )
    assert done.returncode == 0, done.stdout + done.stderr
    (outcome,) = json.loads((tmp_path / "results.json").read_text())["outcomes"]
    assert outcome["errors"] == {}
    # A write waits for a round trip and a sync, and at a follower for a second trip.
    for label, least_ms in zip(LABELS, (4, 6, 2, 2, 8, 12), strict=True):
        assert outcome["latencies"][label]["p50"] >= 1000 * least_ms
    text = (tmp_path / "results.md").read_text()
    assert "| zones | lock and unlock at a follower | kvdb-grpc |" in text
    assert "the relay was late by" in text
