"""
Asks the members through the agents on their machines, because the administrator may
reach those only over ssh.
"""

from __future__ import annotations

import http.client
import json
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.connection import Remote
from kvdb.tools.deploy.apply.tunnel import Tunnel
from kvdb.tools.deploy.authority import KeyPair
from kvdb.tools.deploy.probe import NoAnswer, Probe
from kvdb.tools.deploy.record import Machine

ADD_RETRY_SECONDS: Final = 0.5
"""Seconds between two attempts to add a member."""


class Members(Probe):
    """The members of the cluster of `admin`, whose agents are `remotes`, by host."""

    def __init__(self, admin: Administrator, remotes: Mapping[str, Remote]) -> None:
        super().__init__(admin.trusted(), admin.now, admin.password())
        self._admin = admin
        self._remotes = remotes

    def is_healthy(self, host: str) -> bool:
        """Whether the member on `host` is in touch with a majority, and up to date."""
        try:
            # A full disk may be the very reason for a change of options.
            self._call(host, "/health?exclude=NOSPACE")
        except NoAnswer:
            return False
        return True

    def why_unhealthy(self, host: str) -> str:
        """Return the reason why the member on `host` is not healthy."""
        try:
            self._call(host, "/health?exclude=NOSPACE")
        except NoAnswer as error:
            return str(error)
        return "it has not become a voter yet"

    def why_refusing(self, host: str) -> str:
        """Say why the member on `host` does not accept the signing CA; else empty."""
        admin = self._admin
        try:
            self._get(host, admin.record.port, "/_/live", admin.authority())
        except NoAnswer as error:
            return str(error)
        return ""

    def listed(self, hosts: list[str]) -> list[dict[str, Any]]:
        """Return the members as the first of `hosts` that responds lists them."""
        for host in hosts:
            with suppress(NoAnswer):
                return list(self._call(host, "/_/members")["members"])
        return []

    def why_unlisted(self, host: str) -> str:
        """Return the reason why the member on `host` does not list the members."""
        try:
            self._call(host, "/_/members")
        except NoAnswer as error:
            return str(error)
        return "it did not respond for a moment"

    def status(self, host: str) -> dict[str, Any]:
        """
        Return the status of the member on `host`, which needs no majority.

        @raise NoAnswer: the member does not give it.
        """
        return self._call(host, "/_/status")

    def count_keys(self, host: str) -> int:
        """
        Return the number of keys in the member on `host`, which needs no majority.

        @raise NoAnswer: the member does not count them.
        """
        return int(self._call(host, "/_/kv?count_only=true&consistency=stale")["count"])

    def add_member(self, host: str, machine: Machine, wait: float) -> int:
        """
        Add the member of `machine` unless the cluster has it, and return its id.

        @param wait: the seconds for which a refusal is retried.  A new cluster accepts
            a replica only once it knows the releases of its members.
        @raise NoAnswer: the member on `host` does not add it.
        """
        fields = {"url": machine.peer_url, "learner": machine.replica}
        deadline = time.monotonic() + wait
        while True:
            try:
                status = self.status(host)
                for member in status["members"]:
                    found = self._admin.machines_among([member["url"]])
                    if [one.host for one in found] == [machine.host]:
                        return int(member["id"])
                member_id = int(status["free_member_id"])
                self._call(host, "/_/members", {"id": member_id, **fields})
            except NoAnswer:
                if time.monotonic() >= deadline:
                    raise
                time.sleep(ADD_RETRY_SECONDS)
            else:
                return member_id

    def users(self, host: str) -> list[str]:
        """
        Return the names of the cluster's users.

        @raise NoAnswer: the member on `host` does not list them.
        """
        return list(self._call(host, "/v3/auth/user/list", {}).get("users", []))

    def is_root(self, host: str, user: str) -> bool:
        """Whether an existing user has the role root."""
        found = self._call(host, "/v3/auth/user/get", {"name": user})
        return "root" in found.get("roles", [])

    def add_user(self, host: str, user: str) -> None:
        """Give `user` the role root, after creating it without a password if needed."""
        if user not in self.users(host):
            fields = {"name": user, "options": {"no_password": True}}
            self._call(host, "/v3/auth/user/add", fields)
        self._call(host, "/v3/auth/user/grant", {"user": user, "role": "root"})

    def has_password(self, host: str, user: str, password: str) -> bool:
        """Whether `user` is known to log in with `password`."""
        fields = {"name": user, "password": password}
        try:
            return "token" in self._call(host, "/v3/auth/authenticate", fields)
        except NoAnswer:
            return False

    def set_password(self, host: str, user: str, password: str) -> None:
        """Replace the password of `user`."""
        self._call(host, "/v3/auth/user/changepw", {"name": user, "password": password})

    def delete_user(self, host: str, user: str) -> None:
        """Delete `user`, whose certificates then log in no more."""
        self._call(host, "/v3/auth/user/delete", {"name": user})

    def _call(self, host: str, path: str, fields: object = None) -> dict[str, Any]:
        admin = self._admin
        body = None if fields is None else json.dumps(fields)
        data = self._get(host, admin.record.port, path, admin.authority(), body)
        try:
            return dict(json.loads(data))
        except (ValueError, TypeError):
            raise NoAnswer(f"its response to {path} is not a JSON object") from None

    def _exchange(
        self, host: str, port: int, authority: KeyPair, request: dict[str, Any]
    ) -> tuple[int, bytes]:
        self._trusted = self._admin.trusted()  # which a rotation changes during the run
        return super()._exchange(host, port, authority, request)

    def _connect(
        self, host: str, port: int, context: ssl.SSLContext
    ) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(host, port)
        connection.sock = Tunnel(self._remotes[host], host, context)
        return connection
