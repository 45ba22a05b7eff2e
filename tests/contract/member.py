"""A member in memory that can lag behind and fail, with a client for each transport."""

from __future__ import annotations

import base64
import json
from collections.abc import Sequence
from typing import Any, Final

from attrs import field, frozen
from google.protobuf.json_format import MessageToDict
from twisted.internet.task import Clock, deferLater

from kvdb.api.etcd.messages import METHODS
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.core.access.guard import Guard
from kvdb.core.access.rules import parse_access
from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store.access.account_change import KeyRight
from kvdb.core.store.commands import Command, GrantLease, Put, Reason
from tests.api.etcd.streams import call
from tests.contract.paths import JSON_ADDRESSES, LEASE, Path
from tests.support.access_files import Beside, cheap
from tests.support.accounts import account_changes
from tests.support.local_database import Conversation, LocalDatabase

DATA: Final = (
    Put(b"/a/1", b"first"),
    GrantLease(LEASE, 60),
    Put(b"/l/1", b"old", lease=LEASE),
    Put(b"/m/1", b"old", lease=LEASE),
    *(Put(key, b"old") for key in (b"/a/2", b"/a/3", b"/b/1", b"/c/1", b"/a/1")),
)
"""What every member has applied.  The newest revision is that of `/a/1`."""

CHANGES: Final = (
    GrantLease(LEASE + 1, 60),
    Put(b"/l/2", b"new", lease=LEASE),
    *(Put(key, b"new") for key in (b"/a/4", b"/b/1", b"/a/1")),
)
"""Later commands, which change the response to every read in the table."""

TRACED_READS: Final = (
    "encoded",
    "get",
    "read",
    "read_uncached",
    "range",
    "open_range",
    "evaluate",
)
"""The methods of the store by which the paths differ."""

MAX_TURNS: Final = 50
"""Turns of the reactor within which every request in the table is answered."""

USER_SECRET: Final = cheap(b"user")
ROOT_SECRET: Final = cheap(b"root")


class TracedStore:
    """Stands in for a store, and adds the `TRACED_READS` that are used to `trace`."""

    def __init__(self, store: Any, trace: set[str]) -> None:
        vars(self).update(_store=store, _trace=trace)

    def __getattr__(self, name: str) -> Any:
        if name in TRACED_READS:
            self._trace.add(name)
        return getattr(self._store, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._store, name, value)


class Follower(LocalDatabase):
    """
    A database that answers in a later turn, and catches up with its cluster only then.
    So a path that asks for a read barrier but does not wait for it reads old data.

    @ivar unapplied: commands that the cluster has committed and this member has not
        applied.
    @ivar failures: the errors with which every `barrier` or every `write` fails.
    @ivar steps: which of `barrier` and `write` were asked for.
    @ivar writes: the number of written commands, apart from those with void permits.
    @ivar trace: see `Path.trace`.
    @ivar has_elections: whether the term changes during every barrier and write.
    """

    def __init__(self, clock: Clock, is_traced: bool) -> None:
        super().__init__(clock)
        self.clock = clock
        self.unapplied: list[Command] = []
        self.failures: dict[str, Exception] = {}
        self.steps: set[str] = set()
        self.writes = 0
        self.trace: set[str] = set()
        self.current_term = 2
        self.has_elections = False
        if is_traced:
            traced: Any = TracedStore(self.store, self.trace)
            self.store = traced

    def apply(self, *commands: Command) -> Any:
        """Apply commands immediately, and return the outcome of the last one."""
        outcome = None
        for command in commands:
            outcome = apply_now(self.store, command, 1, 1000)
        self.watches.applied()
        self.lease_expiry.applied()
        return outcome

    def write_with(self, command, permit):
        self.trace.add(type(command).__name__)
        return deferLater(self.clock, 0, self._write, command, permit)

    def _write(self, command, permit):
        self._complete("write")
        outcome = self.apply_with(command, permit, 1000)
        self.writes += outcome.reason is not Reason.VOID_PERMIT
        return outcome

    def read_barrier(self):
        return deferLater(self.clock, 0, self._complete, "barrier")

    def _complete(self, step: str) -> None:
        self.steps.add(step)
        if step in self.failures:
            raise self.failures[step]
        self.current_term += self.has_elections
        unapplied, self.unapplied = self.unapplied, []
        self.apply(*unapplied)

    def position(self):
        return super().position()._replace(term=self.current_term)

    def seconds_left(self, lease_id):
        return 30.0  # so that responses can be compared, however long each took


@frozen
class Answer:
    """
    What a client has received.

    @ivar status: of HTTP, or for etcd's API the code of gRPC.
    @ivar error: the text of the error; empty after success.
    @ivar body: the bytes, or for etcd's API the response messages as JSON values.
    @ivar headers: of HTTP.
    """

    status: int
    error: str
    body: Any
    headers: dict[str, str] = field(factory=dict)


class Member:
    """
    A server with `DATA`, and the client of one path.

    @param access: `open` for no access control; else where the users `root` and `user`
        are defined, in the `accounts` of the store or in an access `file`.  With
        `permits` they are accounts too, and the member has caught up and knows the
        password of `user`, so that it can give permits.
    @param rights: of `user`, as in `Path.needs`.  `read:PREFIX*` stands for a part of
        the prefix that has none of the keys in `DATA`.
    @param is_traced: whether the trace has the store's reads too.  That takes a
        stand-in for the store, which the compiled build refuses.
    """

    def __init__(
        self,
        path: Path,
        transport: str,
        access: str,
        rights: Sequence[str] = (),
        is_traced: bool = False,
    ) -> None:
        self.path, self.transport, self.access = path, transport, access
        self.clock = Clock()
        self.database = Follower(self.clock, is_traced)
        self.database.gives_permits = access == "permits"
        self.database.apply(*DATA)
        guard = None
        if access != "open":
            rules = parse_access(_access_file(rights)) if access == "file" else None
            guard = Guard(
                rules, self.clock, Beside().run, bytes, revoked=lambda why: None
            )
        if access in ("accounts", "permits"):
            self.database.apply(*account_changes({"user": _grants(rights)}))
        if path.store_format is not None:
            self.database.store.format_version = path.store_format
        settings = RestSettings(has_fast_path=transport.startswith("fast"))
        self.site: Any = make_site(self.database, self.clock, settings, guard=guard)
        self._fill_caches()

    def _fill_caches(self) -> None:
        if self.path.is_etcd:
            self._grpc("KV/Range", {"key": b"/a/1"}, "root")  # caches the header
        if self.access == "permits":
            self._grpc("KV/Range", {"key": b"/a/1"}, "user")
        if self.path.is_repeated:
            self.ask("root")
        self.database.trace.clear()
        self.database.steps.clear()
        self.database.writes = 0

    def ask(self, user: str | None = "user") -> Answer:
        """Send the request of the path, as this user or without credentials."""
        target, body = self.path.target, self.path.body
        if self.transport == "grpc":
            return self._grpc(target, body, user)
        if self.transport.endswith("json"):
            return self._json(target, body, user)
        return self._http(target, json.dumps(body).encode() if body else b"", user)

    def _credentials(self, user: str | None) -> dict[str, str]:
        if user is None or self.access == "open":
            return {}
        encoded = base64.b64encode(f"{user}:{user}".encode()).decode()
        return {"authorization": f"Basic {encoded}"}

    def _run(self) -> None:
        """Run what is due now or within milliseconds, but no timeouts."""
        for _ in range(MAX_TURNS):
            soon = self.clock.seconds() + 0.01
            if all(one.getTime() > soon for one in self.clock.getDelayedCalls()):
                return
            self.clock.advance(0.01)
        raise AssertionError("the server does not become idle")

    def _grpc(self, target: str, fields: Any, user: str | None) -> Answer:
        method = METHODS[f"etcdserverpb.{target}"]
        made = call(self.site.calls.begin, method.name, **self._credentials(user))
        made.say(method.request(**fields)).handler.half_closed()
        self._run()
        stream = made.stream
        messages = [
            MessageToDict(
                method.response.FromString(one), preserving_proto_field_name=True
            )
            for one in stream.messages()
        ]
        error = stream.text.decode() if stream.status else ""
        return Answer(stream.status, error, messages)

    def _json(self, target: str, fields: Any, user: str | None) -> Answer:
        request = METHODS[f"etcdserverpb.{target}"].request(**fields)
        body = json.dumps(MessageToDict(request)).encode()
        reply = self._http(f"POST {JSON_ADDRESSES[target]}", body, user)
        value = json.loads(reply.body)
        if not reply.error:
            return Answer(0, "", [value.get("result", value)])
        # A stream wraps its error in an object.
        error = value if "code" in value else value["error"]
        return Answer(error["code"], error["message"], [])

    def _http(self, target: str, body: bytes, user: str | None) -> Answer:
        sent = {"host": "node", "content-length": len(body), **self._credentials(user)}
        lines = [f"{target} HTTP/1.1", *(f"{n}: {v}" for n, v in sent.items()), "", ""]
        talk = Conversation(self.site)
        talk.say("\r\n".join(lines).encode() + body)
        self._run()
        self.has_used_fast_path = bool(talk.protocol._plain_count)
        head, _, body = talk.transport.value().partition(b"\r\n\r\n")
        talk.hang_up()
        first, *lines = head.decode().lower().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        del headers["date"]
        if headers.get("transfer-encoding") == "chunked":
            body = _unchunked(body)
        status = int(first.split()[1])
        return Answer(status, first if status >= 400 else "", body, headers)


def _unchunked(data: bytes) -> bytes:
    body = b""
    while data:
        length, _, data = data.partition(b"\r\n")
        size = int(length, 16)
        body, data = body + data[:size], data[size + 2 :]
    return body


def _prefixes(rights: Sequence[str], right: str) -> list[str]:
    return [one.partition(":")[2] for one in rights if one.startswith(f"{right}:")]


def _grants(rights: Sequence[str]) -> list[tuple[KeyRight, KeyRange]]:
    # A role has one grant for each range, so reading and writing must share it.
    read, write = _prefixes(rights, "read"), _prefixes(rights, "write")
    grants = []
    for prefix in dict.fromkeys([*read, *write]):
        right = KeyRight.READ if prefix in read else KeyRight.WRITE
        if prefix in read and prefix in write:
            right = KeyRight.READ_WRITE
        low = prefix.removesuffix("*").encode()
        # The part includes the start of the range: a check of that alone would pass.
        keys = KeyRange(low, low + b"0") if "*" in prefix else with_prefix(low)
        grants.append((right, keys))
    return grants


def _access_file(rights: Sequence[str]) -> bytes:
    return f"""
        [roles.root]
        admin = true
        read = [""]
        write = [""]
        [roles.user]
        read = {json.dumps(_prefixes(rights, "read"))}
        write = {json.dumps(_prefixes(rights, "write"))}
        [users.root]
        secret = "{ROOT_SECRET}"
        roles = ["root"]
        [users.user]
        secret = "{USER_SECRET}"
        roles = ["user"]
    """.encode()
