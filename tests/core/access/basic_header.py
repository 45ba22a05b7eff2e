"""The header with which a client sends a name and a password."""

from __future__ import annotations

import base64


def basic(name: str, secret: str) -> bytes:
    return b"Basic " + base64.b64encode(f"{name}:{secret}".encode())
