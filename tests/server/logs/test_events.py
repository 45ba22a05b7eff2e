"""The log of a node: its formats, and what must never be logged."""

from __future__ import annotations

import contextlib
import io
import json
import math
import os
import re
import signal
import socket
import subprocess
import sys
import syslog
from pathlib import Path
from threading import current_thread
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.application.service import Application
from twisted.internet.testing import MemoryReactor
from twisted.logger import ILogObserver, Logger, LogLevel, LogPublisher, formatEvent
from twisted.python.failure import Failure
from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from kvdb.server.config.options import Options
from kvdb.server.logs import events as logs
from kvdb.server.logs.destinations import syslog_observer
from tests.support.processes import (
    PATIENCE,
    TWISTD,
    Process,
    ask,
    free_ports,
    local_cluster,
    until,
)

RFC_3339 = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z")


def written(form: str, level: str, *levels: str, **fields: Any) -> list[str]:
    """The lines of an event at each of these levels, with these fields."""
    file = io.StringIO()
    publisher = LogPublisher(logs.observer_to(file, form, level))
    log = Logger(namespace="test", observer=publisher)
    for name in levels or ("info",):
        log.emit(LogLevel.levelWithName(name), "{what} happens", **fields)
    return file.getvalue().splitlines()


def event(text: str, level: Any) -> dict[str, Any]:
    """An event as passed to an observer."""
    return {"log_format": text, "log_level": level, "log_namespace": "test"}


class LinesTests(SynchronousTestCase):
    """Events as lines."""

    def test_lines_with_any_clock(self) -> None:
        times = (-2e9, -1e11, 3e11, 1e18, math.nan, math.inf, "soon")
        for form in logs.FORMATS:
            for moment in times:
                self.assertIn("much happens", self.at(form, moment))
        self.assertTrue(self.at("text", -2e9).startswith("1906-"))
        self.assertTrue(self.at("text", 3e11).startswith("- [test#info]"))

    def at(self, form: str, moment: object) -> str:
        """The line of an event at that time."""
        file = io.StringIO()
        observer = logs.observer_to(file, form, "info")
        observer(event("much happens", LogLevel.info) | {"log_time": moment})
        [line] = file.getvalue().splitlines()
        return line

    def test_plain_fields_are_included(self) -> None:
        [line] = written("json", "info", what="much", count=3, ok=True, none=None)
        event = json.loads(line)
        self.assertTrue(RFC_3339.fullmatch(event.pop("time")))
        self.assertEqual(
            event,
            {
                "level": "info",
                "namespace": "test",
                "message": "much happens",
                "what": "much",
                "count": 3,
                "ok": True,
                "none": None,
            },
        )

    def test_other_fields_are_omitted(self) -> None:
        [line] = written("json", "info", what="x", a=b"b", b=object(), c=float("nan"))
        self.assertEqual(
            set(json.loads(line)), {"time", "level", "namespace", "message", "what"}
        )

    def test_fields_do_not_replace_standard_ones(self) -> None:
        [line] = written("json", "info", what="x", time="t", message="m")
        event = json.loads(line)
        self.assertEqual((event["message"], event["level"]), ("x happens", "info"))
        self.assertTrue(RFC_3339.fullmatch(event["time"]))

    def test_failures_are_one_line(self) -> None:
        try:
            raise ValueError("for a reason")
        except ValueError:
            event = {"log_failure": Failure(), "log_time": 0.0, "log_format": "it fell"}
        line = logs.json_line(event)
        self.assertEqual(line.count("\n"), 1)
        found = json.loads(line)
        self.assertEqual(found["error"], "ValueError")
        self.assertEqual(found["time"], "1970-01-01T00:00:00.000Z")
        self.assertIn("for a reason", found["traceback"])
        found = json.loads(logs.json_line({"log_failure": "no failure at all"}))
        self.assertIn("cannot be formatted", found["error"])

    def test_malformed_events_do_not_raise(self) -> None:
        class Hostile(str):
            __slots__ = ()

            def __ne__(self, other: object) -> bool:
                raise RuntimeError("is not to be compared")

            __hash__ = str.__hash__

        for name, value in (
            ("field", Hostile("x")),
            ("field", 10**5000),
            ("log_namespace", b"x"),
            ("log_namespace", object()),
            ("log_level", "info"),
            ("log_format", b"\xff"),
            ("log_format", "{field"),
            ("log_time", "now"),
        ):
            found = json.loads(logs.json_line({"log_format": "x", name: value}))
            self.assertEqual(found["level"], "info")
            self.assertLessEqual(
                {"time", "level", "namespace", "message"}, set(found), name
            )

    @given(
        st.dictionaries(
            st.one_of(
                st.text(),
                st.sampled_from(["log_time", "log_format", "log_namespace", "time"]),
            ),
            st.one_of(
                st.text(st.characters()), st.integers(), st.floats(), st.binary()
            ),
        )
    )
    def test_any_event_is_one_line(self, event: dict[str, Any]) -> None:
        line = logs.json_line(event)
        self.assertEqual(line.count("\n"), 1)
        self.assertTrue(line.isascii())
        self.assertEqual(json.loads(line)["message"], formatEvent(event))

    def test_levels(self) -> None:
        for form in logs.FORMATS:
            for position, level in enumerate(logs.LEVELS):
                lines = written(form, level, *logs.LEVELS, what="x")
                self.assertEqual(len(lines), len(logs.LEVELS) - position)

    def test_text_format_is_that_of_twisted(self) -> None:
        [line] = written("text", "info", what="much")
        self.assertTrue(line.endswith(" [test#info] much happens"), line)


class SetUpTests(SynchronousTestCase):
    """The destination of events, by the options of the runner."""

    def test_without_a_runner_logging_is_unchanged(self) -> None:
        self.assertIsNone(logs.set_up(None, "json", "debug", None))

    def test_options_of_twist(self) -> None:
        path = Path(self.mktemp())
        file = self.enterContext(path.open("w"))
        own = object()
        options = {"fileLogObserverFactory": own, "logLevel": own, "logFile": file}
        runner: Any = dict(options)
        log = logs.set_up(runner, None, None, MemoryReactor())
        assert log is not None
        self.assertIsNone(log.observer)
        self.assertEqual(runner, options | {"logFile": log.queue})
        runner = dict(options)
        logs.set_up(runner, "json", "warn", MemoryReactor())
        self.assertIs(runner["fileLogObserverFactory"], logs.json_log_observer)
        self.assertIs(runner["logLevel"], LogLevel.warn)
        logs.json_log_observer(runner["logFile"])(event("x", LogLevel.warn))
        self.assertEqual(json.loads(path.read_text())["message"], "x")

    def test_a_custom_observer_has_precedence(self) -> None:
        runner: Any = {"logger": "x"}
        self.assertIsNone(logs.set_up(runner, None, None, None))
        for name in ("logger", "syslog"):
            error = self.assertRaises(
                SystemExit, logs.set_up, {name: "x"}, "json", None, None
            )
            self.assertIn(f"twistd's --{name}", str(error))

    def test_syslog_is_called_in_another_thread(self) -> None:
        calls: list[Any] = []
        self.patch(syslog, "openlog", lambda prefix, *_: calls.append(prefix))
        self.patch(
            syslog, "syslog", lambda *line: calls.append((*line, current_thread().name))
        )
        runner: Any = {"syslog": 1, "prefix": "own", "nodaemon": 1}
        log = logs.set_up(runner, None, None, MemoryReactor())
        assert log is not None
        assert log.observer is not None
        Logger("test", observer=log.observer).info("two\nlines\0")
        self.assertEqual(
            calls,
            [
                "own",
                (syslog.LOG_INFO, "[-] two", "log"),
                (syslog.LOG_INFO, "[-] \tlines\\x00", "log"),
            ],
        )
        notice = logs.dropped_notice(syslog_observer, 7)
        self.assertRegex(notice, r"^6 \[-\] log lines were dropped.* 7$")

    def test_twistd_in_the_foreground(self) -> None:
        path = Path(self.mktemp())
        self.patch(sys, "stdout", self.enterContext(path.open("w")))
        for name in (None, "", "-"):
            runner: Any = {"nodaemon": 1, "logfile": name}
            log = logs.set_up(runner, "json", None, MemoryReactor())
            assert log is not None
            assert log.observer is not None
            log.observer(event("x", LogLevel.info))
            log.observer(event("x", LogLevel.debug))
        self.assertEqual(path.read_text().count('"message": "x"'), 3)

    def test_log_file_of_a_daemon(self) -> None:
        before = signal.signal(signal.SIGUSR1, signal.SIG_DFL)
        self.addCleanup(signal.signal, signal.SIGUSR1, before)
        directory = Path(self.mktemp())
        directory.mkdir()

        class Reactor(MemoryReactor):
            def callFromThread(self, work: Any) -> None:
                work()

        path = directory / "own.log"
        path.touch(0o640)
        umasks: list[int] = []
        self.patch(os, "umask", umasks.append)
        runner: Any = {"nodaemon": 0, "logfile": str(path)}
        log = logs.set_up(runner, None, None, Reactor())
        assert log is not None
        assert log.observer is not None
        log.observer(event("x", LogLevel.info))
        self.assertEqual(path.read_text(), "", "no thread may run before the fork")
        log.queue.start()
        log.queue.resume_waiting()
        signal.raise_signal(signal.SIGUSR1)
        log.observer(event("y", LogLevel.info))
        self.assertEqual(sorted(os.listdir(directory)), ["own.log", "own.log.1"])
        self.assertIn("[test#info] x", (directory / "own.log.1").read_text())
        self.assertIn("[test#info] y", path.read_text())
        self.assertEqual((path.stat().st_mode & 0o777, umasks), (0o640, []))
        for name, text in (("-", "standard output"), (f"{path}/x", "cannot be")):
            runner = {"nodaemon": 0, "logfile": name}
            error = self.assertRaises(
                SystemExit, logs.set_up, runner, None, None, Reactor()
            )
            self.assertIn(text, str(error))

    def test_log_observer_of_an_application(self) -> None:
        application: Any = Application("kvdb")
        observer = logs.observer_to(io.StringIO(), "text", "info")
        logs.put_on_application(application, None)
        self.assertIsNone(application.getComponent(ILogObserver, None))
        logs.put_on_application(object(), observer)
        logs.put_on_application(application, observer)
        self.assertIs(application.getComponent(ILogObserver), observer)

    def test_errors_name_the_problem(self) -> None:
        for words, text in (
            (["--log-format", "xml"], "--log-format: 'xml' is not one of text, json"),
            (["--log-level", "loud"], "--log-level: 'loud' is not one of debug, info"),
        ):
            error = self.assertRaises(UsageError, Options().parseOptions, words)
            self.assertIn(text, str(error))


# Real nodes.


def events(text: str) -> list[dict[str, Any]]:
    """The events in a log; each line must be one."""
    return [json.loads(line) for line in text.splitlines()]


@pytest.mark.slow
def test_json_lines_in_the_foreground(tmp_path: Path) -> None:
    with local_cluster(tmp_path, 1, "--log-format=json") as cluster:
        [node] = cluster.nodes.values()
        assert node.stop() == -signal.SIGTERM
        found = events(node.log)
    assert all(RFC_3339.fullmatch(event["time"]) for event in found)
    assert {event["level"] for event in found} <= {"info", "warn"}
    [serves] = [event for event in found if "serves clients" in event["message"]]
    assert serves["namespace"] == "kvdb.server"
    assert serves["port"] == node.port
    assert any("Server Shut Down" in event["message"] for event in found)


@pytest.mark.slow
def test_fatal_errors_are_logged(tmp_path: Path) -> None:
    with local_cluster(tmp_path, 1, "--log-format=json") as cluster:
        [node] = cluster.nodes.values()
        node.stop()
        node.options += ["--id=2", f"--cluster=2={node.peer_url}"]
        node.options += [f"--data-dir={tmp_path / 'data/kvdb-1'}"]
        node.start()
        assert node.wait() == 1
        last = events(node.log)[-1]
        assert last["level"] == "critical"
        assert "holds the data of member 1" in last["message"]


def single(directory: Path) -> Process:
    """A node that is not started."""
    peer, port = free_ports(2)
    url = f"http://127.0.0.1:{peer}"
    options = ["--cluster", url, "--port", str(port)]
    return Process(1, port, url, directory, options)


def serves(node: Process) -> bool:
    """Wait until it is ready, started by any runner."""
    try:
        return ask("GET", node.url + "/_/ready", timeout=2).status == 200
    except OSError:
        return False


@pytest.mark.slow
def test_log_rotation_of_a_daemon(tmp_path: Path) -> None:
    node = single(tmp_path)
    log, pid = tmp_path / "node.log", tmp_path / "node.pid"
    command = [TWISTD, f"--pidfile={pid}", f"--logfile={log}", "kvdb"]
    command += ["--log-format=json", *node.options]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=PATIENCE)
    number = int(pid.read_text())
    try:
        until(lambda: serves(node), "it serves")
        found = events(log.read_text())
        assert any("serves clients" in event["message"] for event in found)
        rotate = Path(f"/proc/{number}")
        subprocess.run(["kill", "-USR1", str(number)], check=True)
        until((tmp_path / "node.log.1").exists, "another file is begun")
        assert rotate.exists()
    finally:
        subprocess.run(["kill", str(number)], check=True)
        until(lambda: not pid.exists(), "it ends")
    # twistd removes the pidfile before it logs its last line.
    until(lambda: "Server Shut Down" in log.read_text(), "the new file has its end")


@pytest.mark.parametrize("form", [None, "json"])
@pytest.mark.slow
def test_log_formats_of_twist(tmp_path: Path, form: str | None) -> None:
    node = single(tmp_path)
    command = [str(Path(TWISTD).with_name("twist")), "--log-format=text", "kvdb"]
    command += [*node.options, *([f"--log-format={form}"] if form else [])]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=tmp_path, stdout=log, stderr=log)
    try:
        until(lambda: serves(node), "it serves")
    finally:
        process.terminate()
        process.wait(PATIENCE)
    text = (tmp_path / "log").read_text()
    if form is None:
        assert "[kvdb.server#info] member 1 serves clients" in text
    else:
        assert any("serves clients" in event["message"] for event in events(text))


def fill(fifo: Path) -> None:
    """Fill a FIFO, as earlier lines would have."""
    descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(descriptor, b"\n")
    os.close(descriptor)


@pytest.mark.parametrize(
    ("runner", "reader"),
    [
        (["kvdb"], "stuck"),
        (["kvdb"], "gone"),
        (["twist", "kvdb"], "stuck"),
        (["twistd", "-n", "--pidfile=", "--logfile=fifo", "kvdb"], "stuck"),
    ],
)
@pytest.mark.slow
def test_a_node_serves_and_stops_although_nobody_reads_its_log(
    tmp_path: Path, runner: list[str], reader: str
) -> None:
    node, fifo = single(tmp_path), tmp_path / "fifo"
    os.mkfifo(fifo)
    command = [str(Path(TWISTD).with_name(runner[0])), *runner[1:], *node.options]
    with fifo.open("rb+", 0) as reading, fifo.open("wb") as output:
        fill(fifo)
        if reader == "gone":
            reading.close()
        process = subprocess.Popen(command, cwd=tmp_path, stdout=output, stderr=output)
        try:
            until(lambda: serves(node), "it serves")
            assert node.put("k", b"v").status == 204
            process.terminate()
            assert process.wait(PATIENCE) == -signal.SIGTERM
        finally:
            process.kill()
            process.wait()


@pytest.mark.slow
def test_a_node_that_fails_exits_although_nobody_reads_its_log(tmp_path: Path) -> None:
    with local_cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes.values()
    command = [sys.executable, "-m", "kvdb", *node.options, "--id=2"]
    command += [f"--cluster=2={node.peer_url}", "--data-dir=data/kvdb-1"]
    os.mkfifo(fifo := tmp_path / "fifo")
    with fifo.open("rb+", 0) as output:
        fill(fifo)
        ended = subprocess.run(
            command,
            cwd=tmp_path,
            stdout=output,
            stderr=output,
            timeout=PATIENCE,
            check=False,
        )
    assert ended.returncode == 1


@pytest.mark.slow
def test_dropped_lines_are_counted_in_a_metric(tmp_path: Path) -> None:
    node = single(tmp_path)
    command = [TWISTD, "-n", "--pidfile=", "--logfile=/dev/full", "kvdb", *node.options]

    def has_dropped_lines() -> bool:
        metrics = ask("GET", node.url + "/metrics").body
        return bool(re.search(rb"\nkvdb_log_lines_dropped_total [1-9]", metrics))

    with subprocess.Popen(command, cwd=tmp_path) as process:
        try:
            until(lambda: serves(node), "it serves")
            until(has_dropped_lines, "dropped lines are counted")
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("path", "expected"),
    [("/dev/stdout", True), ("/dev/fd/1", True), ("/dev/shm/kvdb.log", False)],
)
def test_an_ordinary_file_below_dev_is_no_device(
    path: str, expected: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A log that is taken for a device is not rotated, and would fill the memory."""
    with monkeypatch.context() as patch:
        patch.setattr("os.path.exists", lambda _: True)
        found = logs.is_device(path)
    assert found is expected


# Secrets.

MARK = "Zq7mark"
"""Part of every key, value, token and malformed request that is sent."""

REQUESTS: list[tuple[str, str, dict[str, str]]] = [
    ("PUT", f"/{MARK}", {}),
    ("GET", f"/{MARK}", {}),
    ("GET", f"/_/kv/{MARK}", {}),
    ("PUT", f"/%01{MARK}%ff", {}),
    ("GET", f"/{MARK}?consistency=stale", {}),
    ("GET", f"/{MARK}?revision=99", {}),
    ("GET", f"/{MARK}?{MARK}={MARK}", {}),
    ("PUT", f"/{MARK}%", {}),
    ("PUT", f"/{MARK}", {"If-Match": f'"{MARK}"'}),
    ("PUT", f"/{MARK}", {"If-None-Match": "*"}),
    ("PUT", f"/{MARK}", {"Idempotency-Key": MARK}),
    ("DELETE", f"/{MARK}", {"Idempotency-Key": MARK}),
    ("PUT", f"/{MARK}", {"Origin": f"http://{MARK}"}),
    ("PUT", f"/{MARK}", {"Expect": MARK}),
    ("PUT", f"/{MARK}", {"Authorization": f"Bearer {MARK}"}),
    ("PUT", f"/{MARK}{'k' * 4096}", {}),
    ("PATCH", f"/{MARK}", {}),
    (f"{MARK}", f"/{MARK}", {}),
    ("POST", f"/{MARK}", {}),
    ("POST", "/7", {}),
    ("POST", "/_/members", {}),
    ("POST", "/_/leader", {}),
    ("DELETE", f"/_/members/{MARK}", {}),
    ("GET", f"/_/{MARK}", {}),
    ("GET", f"/v3/{MARK}", {}),
    ("PUT", f"/_/{MARK}", {}),
    ("GET", f"/_/kv?prefix=/{MARK}", {}),
    ("GET", f"/_/kv?start=/{MARK}&limit={MARK}", {}),
    ("GET", f"/_/watch?since={MARK}", {}),
    ("GET", "/metrics", {}),
    ("GET", "/_/status", {}),
    ("DELETE", f"/{MARK}", {}),
]

RAW = [
    f"PUT /{MARK} HTTP/1.1\r\nHost: [::1]\r\nContent-Length: {MARK}\r\n\r\n",
    f"PUT /{MARK} HTTP/1.1\r\nHost: {MARK}\0\r\nContent-Length: 1\r\n\r\n{MARK}",
    f"PUT /{MARK} HTTP/1.1\r\nHost: [::1]\r\nTransfer-Encoding: {MARK}\r\n\r\n{MARK}",
    f"PUT /{MARK} HTTP/1.1\r\nHost: [::1]\r\nTransfer-Encoding: chunked\r\n\r\n"
    f"{MARK}\r\n",
    f"GET {MARK} HTTP/1.1\r\nHost: [::1]\r\n\r\n",
    f"{MARK} {MARK} {MARK} {MARK}\r\n\r\n",
    f"GET /{MARK} {MARK}/9.9\r\n\r\n",
    f"GET /{MARK} HTTP/1.1\r\n{MARK}\r\n\r\n",
    f"\x16\x03\x01{MARK}" * 50,
    MARK * 10_000,
]


def send_raw(port: int, data: str) -> None:
    """Send bytes, and close the connection after the response, or after silence."""
    with socket.create_connection(("127.0.0.1", port), timeout=0.1) as connection:
        try:
            connection.sendall(data.encode("latin-1"))
            while connection.recv(65536):
                pass
        except OSError:
            pass


@pytest.mark.slow
def test_keys_and_values_are_not_logged(tmp_path: Path) -> None:
    extra = ("--log-format=json", "--log-level=debug", "--request-timeout=1")
    with local_cluster(tmp_path, 3, *extra) as cluster:
        leader = cluster.leader()
        follower = next(n for n in cluster.nodes.values() if n is not leader)
        statuses = set()
        for node in (leader, follower):
            for method, path, headers in REQUESTS:
                has_body = method not in ("GET", "DELETE")
                body = f"{MARK} value".encode() if has_body else None
                statuses.add(ask(method, node.url + path, body, headers).status)
            large = ask("PUT", f"{node.url}/{MARK}", MARK.encode() * 200_000)
            statuses.add(large.status)
        for data in RAW:
            send_raw(leader.port, data)
            send_raw(int(leader.peer_url.rpartition(":")[2]), data)
        # A member without a leader refuses writes, and one that stops transfers
        # leadership.
        leader.stop()
        until(lambda: follower.put(MARK, b"v").status == 204, "there is a leader")
        for node in cluster.nodes.values():
            if node not in (leader, follower):
                node.stop()
        statuses.add(follower.put(MARK, MARK.encode()).status)
        follower.stop()
        expected = {200, 204, 400, 403, 404, 405, 409, 412, 413, 414, 417}
        assert expected <= statuses
        assert statuses & {503, 504}
        found = [e for node in cluster.nodes.values() for e in events(node.log)]
        assert any(e["level"] == "debug" for e in found)
        assert [e for e in found if MARK in json.dumps(e)] == []
        assert not [n for n in cluster.nodes.values() if MARK in n.log]
