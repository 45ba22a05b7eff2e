"""A server with an audit log in memory, and a client of each of its APIs."""

from __future__ import annotations

import base64
import json
from typing import Any

from google.protobuf.json_format import MessageToDict
from twisted.internet.task import Clock

from kvdb.api.activity.audit import AuditLog
from kvdb.api.etcd.messages import METHODS
from kvdb.api.etcd.transports.gateway import PATHS
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.common.key_range import with_prefix
from kvdb.core.access.guard import Guard
from kvdb.core.store.access.account_change import KeyRight
from tests.api.etcd.streams import call
from tests.support.access_files import Beside
from tests.support.accounts import enable_accounts
from tests.support.local_database import Conversation, LocalDatabase

APIS = ("fast", "slow", "grpc", "gateway")

NOW = 1_790_000_000.25

BY_NAME = {name.rpartition("/")[2]: one for name, one in reversed(METHODS.items())}
BY_NAME["Watch"] = METHODS["etcdserverpb.Watch/Watch"]


def basic(name: str, secret: str | None = None) -> str:
    """An `Authorization` header; by default, a user's secret is its name."""
    return "Basic " + base64.b64encode(f"{name}:{secret or name}".encode()).decode()


class Observed:
    """
    With `accounts`, there are the users `root` and `alice`, who may use `/a/`.

    @ivar lines: the audit log.
    """

    def __init__(self, accounts: bool = False, audit: bool = True, **settings) -> None:
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.lines: list[str] = []
        guard = Guard(None, self.clock, Beside().run, bytes, revoked=lambda why: None)
        if accounts:
            grants = [(KeyRight.READ_WRITE, with_prefix(b"/a/"))]
            enable_accounts(self.database, {"alice": grants})
        self.site: Any = make_site(
            self.database,
            self.clock,
            RestSettings(**settings),
            guard=guard if accounts else None,
            audit=AuditLog(self.lines.append, lambda: NOW) if audit else None,
        )

    def records(self) -> list[dict[str, Any]]:
        """The lines of the audit log since the last call."""
        found = [json.loads(line) for line in self.lines]
        self.lines.clear()
        return found

    def run(self) -> None:
        """Let the server finish what takes it some turns."""
        self.clock.pump([0.001] * 10)

    def send(self, target: str, body: Any = b"", **headers: str | None) -> Conversation:
        """Send `METHOD PATH` by HTTP/1.1; a body that is not bytes is sent as JSON."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        sent = {"host": "node", "content-length": len(data), **headers}
        lines = [
            f"{n.replace('_', '-')}: {v}" for n, v in sent.items() if v is not None
        ]
        talk = Conversation(self.site)
        talk.say("\r\n".join([f"{target} HTTP/1.1", *lines, "", ""]).encode() + data)
        self.run()
        return talk

    def etcd(self, api: str, name: str, login: str | None = None, /, **fields) -> Any:
        """Call a method by `grpc` or the `gateway`; return a function that hangs up."""
        method = BY_NAME[name]
        request = method.request(**fields)
        if api == "gateway":
            path = next(path for path in PATHS if PATHS[path] is method)
            body = MessageToDict(request)
            return self.send(f"POST /v3/{path}", body, authorization=login).hang_up
        headers = {} if login is None else {"authorization": login}
        made = call(self.site.calls.begin, method.name, **headers).say(request)
        self.run()
        return made.handler.gone

    def put(self, api: str, key: str, value: bytes = b"v", login=None) -> Any:
        """Write a key by one of `APIS`; return a function that hangs up."""
        if api in ("grpc", "gateway"):
            return self.etcd(api, "Put", login, key=key.encode(), value=value)
        return self._http(api, f"PUT {key}", value, login)

    def get(self, api: str, key: str, login: str | None = None) -> Any:
        """Read a key by one of `APIS`; return a function that hangs up."""
        if api in ("grpc", "gateway"):
            return self.etcd(api, "Range", login, key=key.encode())
        return self._http(api, f"GET {key}", b"", login)

    def _http(self, api: str, target: str, body: bytes, login: str | None) -> Any:
        unusual = "caf\xe9" if api == "slow" else None  # the fast path takes only ASCII
        return self.send(target, body, authorization=login, x_unusual=unusual).hang_up

    def top(self, query: str = "", login: str | None = None) -> dict[str, Any]:
        """The response to `GET /_/top`."""
        [reply] = self.send(f"GET /_/top{query}", authorization=login).replies()
        assert reply.status == 200, reply
        return dict(json.loads(reply.body))
