"""`import` and `export --from` show progress, and can be stopped, while they verify."""

import io
import tempfile
from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock

from kvdb.cli.keys import reading_progress
from kvdb.cli.runtime.reactor_run import Input
from kvdb.client.testing import FakeCluster
from kvdb.transfer.backup_source import backup_source
from tests.support.shell import Shell


@pytest.fixture
def backup(tmp_path):
    shell, path = Shell(FakeCluster()), str(tmp_path / "backup")
    shell.run("put", "/key", "value")
    assert shell.run("snapshot", "save", path)[0] == 0
    return path


@pytest.mark.parametrize("words", [["import"], ["export", "--from"]])
def test_the_bytes_that_were_read_are_printed(backup, monkeypatch, words):
    shell = Shell(FakeCluster())
    assert shell.run(*words, backup)[0] == 0
    assert f"reading {backup}: " not in shell.error
    monkeypatch.setattr(reading_progress, "_NOTE_SECONDS", 0)
    assert shell.run(*words, backup)[0] == 0
    assert f"reading {backup}: " in shell.error


def test_a_signal_ends_the_reading_and_removes_its_store(backup, tmp_path, monkeypatch):
    (scratch := tmp_path / "scratch").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))
    session = SimpleNamespace(reactor=Clock(), input=Input(io.BytesIO()))
    progress = reading_progress.reading_progress(session, backup)
    session.input.is_interrupted = True
    with pytest.raises(CancelledError), backup_source(backup, progress=progress):
        pass
    assert not list(scratch.iterdir())
