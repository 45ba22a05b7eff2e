"""A read that the operating system fails is no damage."""

import errno
import os

import pytest
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from kvdb.core.node.explanations import log_fatal_error
from kvdb.core.store.commands import Compact
from kvdb.core.store.engine import rocks
from kvdb.core.store.engine.base import Damage, EngineDamaged, EngineUnreadable
from kvdb.core.store.engine.memory import MemoryEngine
from kvdb.core.wal.filesystem import CannotRead, RealFileSystem
from kvdb.core.wal.sync_thread import OneThread
from tests.core.node.cluster import Cluster
from tests.core.node.served import Served

EIO = Exception("IO error: While pread offset 0 len 9: 000012.sst: Input/output error")


def fail_scans(patch, prefix):
    """Make scans of the engine's records under `prefix` fail."""
    scan = MemoryEngine.scan

    def failing(engine, low, high):
        if low.startswith(prefix):
            raise rocks._read_error("/d", engine.damage, EIO)
        return scan(engine, low, high)

    patch.setattr(MemoryEngine, "scan", failing)


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (str(EIO), EngineUnreadable),
        ("IO error: While open a file: 1.sst: Too many open files", EngineUnreadable),
        ("IO error: No such file or directory: While open a file", EngineDamaged),
        ("Corruption: block checksum mismatch", EngineDamaged),
    ],
)
def test_only_wrong_contents_are_damage(text, kind):
    damage = Damage()
    assert type(rocks._read_error("/d", damage, Exception(text))) is kind
    assert bool(damage.reason) == (kind is EngineDamaged)


def test_the_advice_begins_with_a_restart():
    assert "error).  Start this member again" in str(rocks._engine_error("/d", EIO))


@pytest.mark.parametrize("prefix", [b"h", b"b"])
@pytest.mark.logs_errors
def test_the_removal_of_history_tries_again(monkeypatch, prefix):
    cluster = Cluster(1)
    node = cluster.leader()
    for _ in range(5):
        cluster.put(node, b"/k", bytes(500_000))
    with monkeypatch.context() as patch, capturedLogs() as logs:
        fail_scans(patch, prefix)
        cluster.result(node.write(Compact(node.store.revision)))
        cluster.run(1)
    assert len([one for one in logs if "could not read" in one.get("why", "")]) == 1
    assert not node.store.is_swept
    cluster.run(0.2)
    assert node.store.is_swept
    assert node.raft.running
    assert not node.health.conditions
    assert len(list(node.store.engine.scan(b"b", b"c"))) <= 1


def test_a_watch_that_cannot_read_the_history_is_ended(monkeypatch):
    cluster = Cluster(1)
    node = cluster.leader()
    cluster.put(node, b"/k", b"v")
    fail_scans(monkeypatch, b"h")
    watch = Served(cluster, node).begin("GET", "/_/watch?key=/k&since=1")
    cluster.until(lambda: b"could not read" in watch.transport.value(), 0.05)
    watch.hang_up()
    assert node.raft.running


@pytest.mark.logs_errors
def test_a_failed_read_of_the_log_is_explained(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    file = RealFileSystem(OneThread(None)).open(f"{tmp_path}/segment")
    monkeypatch.setattr(os, "pread", fail)
    with pytest.raises(CannotRead) as raised:
        file.read(0, 1)
    file.close()
    with capturedLogs() as logs:
        why = log_fatal_error(Failure(raised.value), "/log")
    assert "segment (Input/output error).  Start again" in why
    assert "log_failure" not in logs[0]
