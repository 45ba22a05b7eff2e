"""A member's TLS and access rules, on a host whose files and clock a test controls."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from attrs import evolve
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock

from kvdb.core.tls.settings import TLSFiles
from kvdb.server.host import RealHost
from kvdb.server.security import Security
from tests.core.tls.memory_files import Files
from tests.server.config.command_lines import settings
from tests.support.certificates import NOW, Authority


class Machine(RealHost):
    """A host with files and a clock controlled by the test."""

    def __init__(self) -> None:
        super().__init__(Clock(), None)
        self.files = self.held = Files()
        self.now = NOW.timestamp()

    def time_of_day(self) -> float:
        return self.now

    def in_thread(self, work: Callable[[], Any]) -> Deferred[Any]:
        return maybeDeferred(work)

    def on_hangup(self, work: Callable[[], None]) -> None:
        self.hang_up = work


def security(
    machine: Machine,
    *words: str,
    revoked: Callable[[str], None] = lambda why: None,
    **more: Any,
) -> Security:
    found = Security(machine, evolve(settings(*words), **more), revoked)
    found.startService()
    return found


def put(machine: Machine, authority: Authority, **dates: Any) -> TLSFiles:
    """Create TLS files, in memory."""
    pair = authority.issue("10.0.0.1", **dates)
    for name, path in (("c", pair.cert), ("k", pair.key), ("ca", authority.path)):
        machine.held.put(name, Path(path).read_bytes())
    return TLSFiles(prefix="", cert="c", key="k", ca="ca", client_cert_auth=True)
