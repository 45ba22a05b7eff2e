"""A client that talks to a server over TLS, in memory."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from twisted.internet.task import Clock

from kvdb.server.security import _refuse_plain_client
from tests.core.tls.memory import End, Listening, carry, dialled, material
from tests.support.certificates import Authority
from tests.support.local_database import Server

HOST = "n"


class Talk:
    """A client over TLS."""

    def __init__(self, server: Server, directory: Path) -> None:
        authority = Authority(directory)
        found = material(authority.issue(HOST), authority)
        self.site = server.site()
        self.listening = Listening(
            found,
            wrapped=self.site,
            plain_response=_refuse_plain_client,
        )
        self.listening.clock = self.listening.factory.clock = server.clock
        self.found = found
        self.client: End
        self.server: End

    def connect(self) -> Talk:
        self.client = dialled(self.found, HOST, Clock())
        self.server = self.listening.accept()
        return self

    def say(self, data: bytes) -> bytes:
        """Send; return the response."""
        within = self.client[0].within
        before = len(within.heard)
        self.client[0].write(data)
        carry(self.client, self.server)
        return bytes(within.heard[before:])

    @property
    def channel(self) -> Any:
        return self.server[0].within
