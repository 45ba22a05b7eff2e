"""What names a client's process in its locks, and in its claims of jobs."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kvdb.client.errors import ClientError

T = TypeVar("T")


class Identity:
    """
    A client's identity, whose `bytes` are those to store now.

    @param given: None for the host's name and the id of the process, also after a fork.
    """

    def __init__(self, given: bytes | None) -> None:
        self._given = given
        self._is_too_long = False

    def __bytes__(self) -> bytes:
        if self._given is not None or self._is_too_long:
            return self._given or b""
        return os.fsencode(f"{os.uname().nodename}, pid {os.getpid()}")

    async def unless_too_long(self, write: Callable[[], Awaitable[T]]) -> T:
        """
        Call `write`, which stores this identity, and again if it must do without it.
        The default one only informs, so a small `--max-value-bytes` must not refuse it.
        """
        is_optional = self._given is None and not self._is_too_long
        try:
            return await write()
        except ClientError as error:
            if not (is_optional and error.status == 413):
                raise
        self._is_too_long = True
        return await write()
