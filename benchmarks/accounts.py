"""
Turns on access control in a cluster, for the loads that send a token.

Both stores get the same accounts, through the JSON form of etcd's API.  The loads run
as a user with one role, because the role `root` skips the check of each key.
"""

from __future__ import annotations

import base64
import json
import ssl
from typing import Final

from benchmarks.dialect import Request, ask
from benchmarks.process import PATIENCE_SECONDS, Failed

USER: Final = "app"
PASSWORD: Final = "benchmark"
TOKEN: Final = f"{USER}.{PASSWORD}"
"""The user's bearer token in kvdb's HTTP API."""


def enable_accounts(address: str, tls: ssl.SSLContext | None, *prefixes: str) -> None:
    """
    Require a login, and allow `USER` to read and write the keys with `prefixes`.

    @raise Failed: the member at `address` did not accept a step.
    """
    steps: list[tuple[str, dict[str, object]]] = []
    for name in ("root", USER):
        steps += [
            ("user/add", {"name": name, "password": PASSWORD}),
            ("role/add", {"name": name}),
            ("user/grant", {"user": name, "role": name}),
        ]
    for prefix in prefixes:
        end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        permission = {
            "permType": "READWRITE",
            "key": base64.b64encode(prefix.encode()).decode(),
            "range_end": base64.b64encode(end.encode()).decode(),
        }
        steps.append(("role/grant", {"name": USER, "perm": permission}))
    steps.append(("enable", {}))
    for call, fields in steps:
        request = Request("POST", f"/v3/auth/{call}", json.dumps(fields).encode())
        answer = ask(address, request, PATIENCE_SECONDS, tls=tls)
        if answer is None:
            raise Failed(f"{request.path} got no response from {address}")
        if not answer.done:
            raise Failed(f"{request.path} has the status {answer.status}")
