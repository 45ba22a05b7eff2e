"""
The header `Authorization` of a client, which follows a secret's file when it changes.

Rule: the file is read only after a member has refused the secret, and a file that is
missing, empty or invalid changes nothing.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from kvdb.common.saved_text import read_secret_file

SECRET_CHANGE_SECONDS: Final = 5.0
"""
Seconds for which calls wait for a new secret in the file, after a secret that has
worked is first refused.  A password changes in the cluster before it does in the file.
"""

SECRET_POLL_SECONDS: Final = 0.1
"""Seconds between two reads of a secret's file while a call waits for it to change."""


class FileLogin:
    """The credentials of a client whose secret is in a file.  Any thread may use it."""

    def __init__(
        self,
        headers: dict[str, str],
        path: str,
        headers_for: Callable[[str], dict[str, str]],
    ) -> None:
        """
        @param headers: those that the client's transports send with each request.
        @param headers_for: returns the header `Authorization` for a secret, or raises
            `ValueError` if the secret is invalid.
        """
        self._headers = headers
        self._path = path
        self._headers_for = headers_for
        self._has_worked = False
        self._wait_until: float | None = None

    @property
    def header(self) -> str:
        """The value of `Authorization` in the requests that are sent now."""
        return self._headers["Authorization"]

    def accepted(self, sent: str) -> None:
        """Record that a request with the header `sent` was not refused with 401."""
        if sent == self.header:
            self._has_worked, self._wait_until = True, None

    def replace(self, refused: str) -> bool:
        """Read the file again, and return whether the header `refused` is replaced."""
        try:
            # A pipe has given its content, and opening it again could block.
            if os.path.isfile(self._path) and (secret := read_secret_file(self._path)):
                self._headers.update(self._headers_for(secret))
        except TimeoutError:
            raise  # from a signal handler
        except (OSError, ValueError):
            pass
        return self.header != refused

    def may_change(self, now: float) -> bool:
        """Whether a call that was refused should still wait for the file to change."""
        if self._has_worked:
            self._has_worked, self._wait_until = False, now + SECRET_CHANGE_SECONDS
        until = self._wait_until
        return until is not None and now < until
