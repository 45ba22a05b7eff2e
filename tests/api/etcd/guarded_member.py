"""A member in memory that checks the credentials of calls to etcd's API."""

from __future__ import annotations

import base64
import os
from typing import Any

from twisted.internet.defer import Deferred

from kvdb.api.etcd.calls import Caller, call_unary
from kvdb.api.etcd.messages import METHODS, AuthenticateRequest
from kvdb.api.etcd.server import make_services
from kvdb.common.lanes import Turns
from kvdb.core.access.guard import Guard
from kvdb.core.store.access.account_change import ChangeAccounts
from tests.support.access_files import Beside
from tests.support.local_database import Server


class Member:
    """A member with its own guard, and the services of etcd's API."""

    def __init__(self, rules: Any = None) -> None:
        self.beside = Beside()
        self.server = Server()
        clock = self.server.clock
        self.guard = Guard(
            rules, clock, self.beside.run, os.urandom, revoked=lambda why: None
        )
        self.server.guard = self.guard
        self.server.site()  # enforces the accounts
        self.database = self.server.database
        self.services: Any = make_services(
            self.database, clock, Turns(clock), self.guard
        )

    def call(self, name: str, request: Any, **more: Any) -> Any:
        """The response, or the error."""
        token = more.pop("token", None)
        metadata = {} if token is None else {"token": token}
        caller = Caller(metadata, "192.0.2.1", **more)
        found: list[Any] = []
        service = self.services[f"etcdserverpb.{name}"]
        call_unary(service, request, caller).addBoth(found.append)
        self.server.clock.pump([0.01] * 5)
        [result] = found
        if isinstance(result, bytes):
            return METHODS[f"etcdserverpb.{name}"].response.FromString(result)
        return getattr(result, "value", result)

    def token(self, name: str) -> str:
        request = AuthenticateRequest(name=name, password=name)
        return str(self.call("Auth/Authenticate", request).token)


def basic(name: str) -> dict[str, Any]:
    shown = base64.b64encode(f"{name}:{name}".encode()).decode()
    return {"Authorization": f"Basic {shown}"}


def filled(kind: Any, depth: int = 3) -> Any:
    """A request with something in its fields, so that it is not refused as empty."""
    message = kind()
    for field in kind.DESCRIPTOR.fields:
        is_repeated = field.default_value == []
        value: Any = {field.TYPE_BYTES: b"/x", field.TYPE_STRING: "x"}.get(field.type)
        if field.name == "peerURLs":
            value = "http://h:9"
        elif field.message_type is not None and depth:
            value = filled(field.message_type._concrete_class, depth - 1)
        if value is None or field.name in (
            "range_end",
            "hashedPassword",
            "request_txn",
        ):
            continue
        if is_repeated:
            getattr(message, field.name).append(value)
        elif field.message_type is not None:
            getattr(message, field.name).CopyFrom(value)
        else:
            setattr(message, field.name, value)
    return message


class Lagging:
    """A member whose read barriers and permits bring the changes that it lacks."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self.database = member.database
        self.missing: list[ChangeAccounts] = []
        self.barrier = self.database.read_barrier
        self.database.read_barrier = self.catch_up  # type: ignore[method-assign]
        self.write_with = self.database.write_with
        vars(self.database)["write_with"] = self.catch_up_and_write

    def catch_up(self) -> Deferred[None]:
        self._apply_missing()
        return self.barrier()

    def catch_up_and_write(self, command, permit):
        if permit is not None:
            self._apply_missing()
        return self.write_with(command, permit)

    def _apply_missing(self) -> None:
        missing, self.missing = self.missing, []
        for command in missing:
            self.database.write(command)
