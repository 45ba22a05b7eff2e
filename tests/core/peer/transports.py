"""A stand-in for the transport of a connection between members."""

from __future__ import annotations

from typing import Any


class Over:
    """A transport, possibly wrapped by another."""

    def __init__(self, handle: object = None, below: Any = None) -> None:
        self.handle = handle
        self.transport = below

    def getHandle(self) -> object:
        return self.handle
