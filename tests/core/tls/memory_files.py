"""Files of certificates and keys that a test keeps in memory."""

from __future__ import annotations

import errno


class Files:
    """Files in memory."""

    def __init__(self) -> None:
        self.held: dict[str, bytes] = {}
        self.stamps: dict[str, int] = {}

    def put(self, path: str, data: bytes) -> None:
        self.held[path] = data
        self.stamps[path] = self.stamps.get(path, 0) + 1

    def stamp(self, path: str) -> object:
        if path not in self.held:
            raise OSError(errno.ENOENT, "not there")
        return self.stamps[path]

    def read(self, path: str) -> bytes:
        if path not in self.held:
            raise OSError(errno.ENOENT, "not there")
        return self.held[path]
