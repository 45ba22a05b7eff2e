"""Lines for systemd's journal begin with their priority, and no others do."""

import os
import sys

import pytest
from twisted.internet.testing import MemoryReactor
from twisted.logger import Logger

from kvdb.server.logs.events import set_up


@pytest.mark.parametrize("is_connected", [True, False])
def test_each_line_has_its_priority(is_connected, tmp_path, monkeypatch):
    with (tmp_path / "output").open("w") as output:
        found = os.fstat(output.fileno())
        inode = found.st_ino + (not is_connected)
        monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{inode}")
        monkeypatch.setattr(sys, "stdout", output)
        process_log = set_up({"nodaemon": True}, None, None, MemoryReactor())
        log = Logger(observer=process_log.observer)
        log.debug("omitted")
        log.info("ordinary")
        log.warn("two\nlines")
        log.critical("fatal")
        assert process_log.queue.close()
    lines = (tmp_path / "output").read_text().splitlines()
    priorities = [line[:3] for line in lines if line.startswith("<")]
    assert len(lines) == 4
    assert priorities == (["<6>", "<4>", "<4>", "<2>"] if is_connected else [])
