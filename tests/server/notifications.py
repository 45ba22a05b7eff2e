"""The socket at which systemd receives the notifications of a member."""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager

from tests.support.processes import PATIENCE


@contextmanager
def listening(address: str) -> Iterator[socket.socket]:
    """A notification socket, as created by systemd."""
    with closing(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)) as told:
        told.bind(address)
        told.settimeout(PATIENCE)
        yield told


@contextmanager
def a_path() -> Iterator[str]:
    """A path for a socket, which must be short."""
    with tempfile.TemporaryDirectory() as directory:
        yield f"{directory}/notify"
