"""The file of the audit log: rotation, a full or hung disk, and the stop."""

from __future__ import annotations

import errno
import json
import os
import stat
import threading

import pytest
from twisted.internet.task import Clock

from kvdb.api.activity.action import PUT, Action, Result
from kvdb.server import audit_service
from kvdb.server.audit_service import AUDIT_WARNING_SECONDS, AuditFile, AuditService
from kvdb.server.host import RealHost
from kvdb.server.logs import queue as log_queue
from kvdb.server.logs.destinations import Stream
from kvdb.server.preflight import StartupError
from tests.server.nodes import Nodes, with_nodes


def records(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


def started(path, clock=None):
    service = AuditService(RealHost(clock or Clock(), None), str(path))
    service.startService()
    return service


def record(service, count=1):
    for _ in range(count):
        Action(service.log.record, "http", PUT, "", [b"/k"]).finish(Result.OK, 204)


@with_nodes(1)
async def test_a_member_has_written_every_line_when_it_has_stopped(nodes: Nodes):
    await nodes.stop(1)
    path = nodes.directory / "audit.log"
    nodes.start(1, "--audit-log", str(path))
    await nodes.ready(1)
    _, metrics, _ = await nodes.ask("GET", 1, "/metrics")
    assert b"\nkvdb_audit_lines_lost_total 0" in metrics
    _, _, headers = await nodes.ask("PUT", 1, "/k", b"v")
    await nodes.stop(1)
    [line] = records(path)
    assert headers.getRawHeaders("etag") == [f'"{line["revision"]}"']
    assert (line["address"], line["keys"]) == ("127.0.0.1", [{"key": "/k"}])
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_path_that_cannot_be_opened_prevents_the_start(tmp_path):
    for path in (tmp_path, tmp_path / "missing/audit.log"):
        with pytest.raises(StartupError, match=r"--audit-log: .* cannot be written"):
            started(path)


def test_rotation_is_followed(tmp_path):
    path, old = tmp_path / "audit.log", tmp_path / "audit.log.1"
    path.write_bytes(b'{"half')
    file = AuditFile(str(path))
    file.write([b"1\n"])
    path.rename(old)
    file.write([b"2\n"])
    assert (old.read_bytes(), path.read_bytes()) == (b'{"half\n1\n', b"2\n")
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    for rotate in (path.unlink, lambda: os.truncate(path, 0)):
        rotate()
        file.write([b"3\n"])
        assert path.read_bytes() == b"3\n"
    file.close()


def test_a_full_disk_leaves_whole_lines_and_a_count(tmp_path, monkeypatch):
    path, write, clock = tmp_path / "audit.log", Stream.write, Clock()
    failed = threading.Event()

    def fail_once(stream, lines):
        if failed.is_set():
            return write(stream, lines)
        write(stream, [lines[0][:10]])
        failed.set()
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Stream, "write", fail_once)
    service = started(path, clock)
    assert list(service.warnings()) == []
    record(service)
    failed.wait()
    service.stopService()
    [lost] = records(path)
    assert (lost["operation"], lost["lines"]) == ("audit.lost", 1)
    [warning] = service.warnings()
    assert "has lost 1 of its lines" in warning
    clock.advance(AUDIT_WARNING_SECONDS)
    assert list(service.warnings()) == [] and service.lost_lines() == 1


def test_a_hung_disk_delays_neither_requests_nor_the_stop(tmp_path, monkeypatch):
    path, write, recovered = tmp_path / "audit.log", Stream.write, threading.Event()
    monkeypatch.setattr(audit_service, "MAX_QUEUED_AUDIT_BYTES", 2000)
    monkeypatch.setattr(
        Stream, "write", lambda stream, lines: recovered.wait() and write(stream, lines)
    )
    service = started(path)
    record(service, 100)
    with monkeypatch.context() as patch:
        patch.setattr(log_queue, "LOG_FLUSH_SECONDS", 0.01)
        service.stopService()
    recovered.set()
    monkeypatch.setattr(log_queue, "LOG_FLUSH_SECONDS", None)
    service.stopService()
    *written, lost = records(path)
    assert lost["lines"] == service.lost_lines() == 100 - len(written) > 50
