"""The clients that a test creates for the members of a `kvdb.testing.Cluster`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvdb.client import aio, sync
from kvdb.embed.process import MemberProcess
from kvdb.embed.trust import client_settings


class Clients:
    """Creates clients that trust the members' certificates, and closes them later."""

    def __init__(self) -> None:
        self._blocking: list[sync.Client] = []

    def blocking(
        self, members: Sequence[MemberProcess], settings: dict[str, Any]
    ) -> sync.Client:
        """Create a blocking client of `members`, with the constructor's `settings`."""
        settings = client_settings(members[0].listening, settings)
        client = sync.Client([member.url for member in members], **settings)
        self._blocking.append(client)
        return client

    def for_asyncio(
        self, members: Sequence[MemberProcess], settings: dict[str, Any]
    ) -> aio.Client:
        """Create an asyncio client of `members`, which the caller must close."""
        settings = client_settings(members[0].listening, settings)
        return aio.Client([member.url for member in members], **settings)

    def close(self) -> None:
        """Close the blocking clients."""
        while self._blocking:
            self._blocking.pop().close()
