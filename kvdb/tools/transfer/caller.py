"""What a transfer of keys needs from the program that runs it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kvdb.client.client import Client


class Readable(Protocol):
    """A source of bytes that an import can read, such as standard input."""

    def read(self, size: int = -1, /) -> bytes:
        """Read up to `size` bytes, or to the end."""


class Caller(Protocol):
    """The program that runs a transfer of keys, such as a command of `kvdbctl`."""

    @property
    def client(self) -> Client:
        """The client of the cluster whose keys are compared and written."""

    def note(self, text: str, **more: object) -> None:
        """
        Receive a remark for the user, which does not stop the transfer.

        @param more: further fields, for a remark that is printed as JSON.
        """

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`.  With 0, let the reactor handle a signal."""
