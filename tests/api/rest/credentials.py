"""The headers with which each role of the tests logs in to the HTTP API."""

from __future__ import annotations

import base64


def basic(name: str, secret: str) -> str:
    return "Basic " + base64.b64encode(f"{name}:{secret}".encode()).decode()


def authorization(role: str) -> dict[str, str]:
    if role == "anonymous":
        return {}
    if role == "wrong":
        return {"Authorization": basic("admin", "guess")}
    return {"Authorization": basic(role, role)}
