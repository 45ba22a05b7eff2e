"""A directory in which the Procfile and the script of `make run` use free ports."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from attrs import frozen

from tests.support import ROOT
from tests.support.processes import free_ports


@frozen
class Checkout:
    """A directory with a Procfile that uses free ports."""

    path: Path
    ports: list[int]

    def say(self, *words: str, status: int = 0) -> list[str]:
        """The lines that the script prints."""
        done = subprocess.run(
            [sys.executable, "scripts/cluster.py", *words],
            cwd=self.path,
            env=os.environ | {"http_proxy": "http://127.0.0.1:9", "no_proxy": ""},
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert (done.returncode, done.stderr) == (status, ""), done.stdout
        return done.stdout.splitlines()


@pytest.fixture
def checkout(tmp_path: Path) -> Iterator[Checkout]:
    text = (ROOT / "Procfile").read_text()
    ports = free_ports(6)
    fixed = (12380, 22380, 32380, 12379, 22379, 32379)
    for written, free in zip(fixed, ports, strict=True):
        text = text.replace(str(written), str(free))
    (tmp_path / "Procfile").write_text(text)
    (tmp_path / "scripts").mkdir()
    shutil.copy(ROOT / "scripts" / "cluster.py", tmp_path / "scripts")
    found = Checkout(tmp_path, ports)
    try:
        yield found
    finally:
        found.say("stop")
