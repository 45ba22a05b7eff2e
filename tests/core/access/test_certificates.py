"""An optional certificate logs in on every API, and a required one only in gRPC."""

import json

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from kvdb.api.etcd.transports.framing import frame
from kvdb.api.etcd.transports.rpc import GrpcService
from kvdb.api.http.web_pages import Origins
from kvdb.api.rest.context import RestSettings
from kvdb.client.client import Client
from kvdb.client.errors import ClientError, Unauthorized, Unavailable
from kvdb.client.network.exchange import HTTPRequest
from kvdb.client.tls import TLS
from kvdb.common.key_range import with_prefix
from kvdb.common.lanes import Turns
from kvdb.core.access.guard import Guard
from kvdb.core.access.initial import render
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from kvdb.core.tls.reload import RealFiles
from tests.api.etcd.streams import MemoryStream
from tests.api.etcd.transports import rpc_server
from tests.server.machine import Machine, security
from tests.server.nodes import Nodes
from tests.support.access_files import Beside, access, cheap
from tests.support.accounts import enable_accounts
from tests.support.certificates import Authority
from tests.support.local_database import Conversation, Server
from tests.support.processes import PATIENCE
from tests.support.timeouts import timed

GRANTS = {"ann": [(KeyRight.READ_WRITE, with_prefix(b"/app/"))], "bob": []}


class Member:
    def __init__(self, rules=None, origins=(), are_optional=True):
        self.server = server = Server(RestSettings(origins=Origins(origins)))
        server.guard = Guard(
            rules,
            server.clock,
            Beside().run,
            bytes,
            revoked=lambda why: None,
            certificates_are_optional=are_optional,
        )
        self.site = server.site()
        enable_accounts(server.database, GRANTS)

    def status(self, name, line="PUT /app/k", *headers, body="v"):
        """The status of a request over a connection with a certificate for `name`."""
        transport = StringTransport()
        transport.certificate_name = name
        talk = Conversation(self.site, transport)
        head = [f"{line} HTTP/1.1", "Host: node", f"Content-Length: {len(body)}"]
        talk.say("\r\n".join([*head, *headers, "", body]).encode())
        self.server.clock.pump([0] * 5)
        [reply] = talk.replies()
        talk.hang_up()
        return reply.status


def test_equal_headers_do_not_share_a_user():
    member = Member()
    for _ in range(2):
        found = [member.status(name) for name in ("ann", None, "bob", "eve", "ann")]
        assert found == [204, 401, 403, 401, 204]
    member.server.database.write(ChangeAccounts(AccountChange.DELETE_USER, b"ann"))
    assert member.status("ann") == 401


def test_other_credentials_take_precedence():
    member = Member()
    for _ in range(2):
        assert (
            member.status("root", "PUT /app/k", "Authorization: Bearer bob.bob") == 403
        )
        assert member.status("root", "PUT /app/k", "Authorization: Bearer bob.x") == 401
        assert (
            member.status("eve", "PUT /app/k", "Authorization: Bearer ann.ann") == 204
        )


@pytest.mark.parametrize("name", ["root", "ann", "eve"])
def test_a_required_certificate_gives_a_proxys_clients_no_rights(name):
    member = Member(are_optional=False)
    for _ in range(2):
        assert member.status(name) == 401
        assert member.status(name, "GET /app/k", body="") == 401
        assert member.status(name, "POST /v3/auth/user/list", body="{}") == 400
        assert member.status(name, "PUT /app/k", "Authorization: Bearer ann.ann") == 204
    assert member.server.guard.by_certificate("ann").name == "ann"  # as gRPC asks


def test_the_gateway():
    member = Member()
    for name, status in (("root", 200), ("ann", 403), ("eve", 403), (None, 400)):
        assert member.status(name, "POST /v3/auth/user/list", body="{}") == status


@pytest.mark.parametrize(
    ("header", "status"),
    [
        ("Origin: https://node", 200),
        ("Origin: https://listed", 200),
        ("Sec-Fetch-Site: same-origin", 200),
        ("Sec-Fetch-Site: none", 200),
        ("Origin: http://node", 401),
        ("Origin: https://other", 401),
        ("Origin: null", 401),
        ("Sec-Fetch-Site: cross-site", 401),
        ("Sec-Fetch-Site: same-site", 401),
    ],
)
def test_foreign_pages_cannot_use_the_certificate(header, status):
    member = Member(origins=("https://listed", "*"))
    member.status("ann")
    assert member.status("ann", "GET /app/k", header, body="") == status
    kind = "Content-Type: application/json"
    found = member.status("root", "POST /v3/auth/user/list", header, kind, body="{}")
    assert (found == 200) == (status == 200)


@pytest.mark.parametrize(("accepts", "status"), [(True, 204), (False, 401)])
def test_users_of_an_access_file(accepts, status):
    member = Member(access('"reader"'), are_optional=accepts)
    assert member.status("writer") == status
    assert member.status("unknown", "GET /app/absent", body="") == 404


@timed
async def test_certificates_are_optional_but_verified(tmp_path):
    authority = Authority(tmp_path / "ca")
    own, foreign = authority.issue("127.0.0.1"), Authority(tmp_path / "x").issue("x")
    (tmp_path / "accounts").write_text(render({"root": "apple"}))
    nodes = Nodes(tmp_path, 1)

    async def whoami(pair=None, **login):
        files = {} if pair is None else {"cert": pair.cert, "key": pair.key}
        tls = TLS.from_files(cacert=authority.path, **files)
        url = nodes.url(1, "").replace("http", "https")
        client = Client(reactor, [url], tls=tls, timeout=PATIENCE, **login)
        try:
            response = await client._calls.ask_one(url, HTTPRequest("GET", "/_/whoami"))
            return json.loads(response.body)["user"]
        except ClientError as error:
            return type(error)
        finally:
            await client.close()

    try:
        node = nodes.start(
            1,
            f"--cert-file={own.cert}",
            f"--key-file={own.key}",
            f"--trusted-ca-file={authority.path}",
            f"--initial-accounts={tmp_path / 'accounts'}",
        ).node_service.node
        await nodes.until(lambda: node.store.accounts.state.is_enabled)
        assert await whoami(own) is Unauthorized
        await node.write(ChangeAccounts(AccountChange.ADD_USER, b"kvdb test"))
        assert await whoami(own) == "kvdb test"
        assert await whoami() is Unauthorized
        assert await whoami(user="root", password="apple") == "root"
        assert await whoami(foreign) is Unavailable
    finally:
        await nodes.end()


@pytest.mark.parametrize(
    ("are_optional", "more", "name"),
    [
        (True, [], "ann"),
        (True, [(b"origin", b"https://other")], None),
        (False, [(b"origin", b"https://other")], "ann"),  # from a gRPC-Web proxy
    ],
)
def test_pages_cannot_use_an_optional_certificate_in_grpc(are_optional, more, name):
    callers = []

    def put(request, caller):
        callers.append(caller)
        return Deferred()

    clock = Clock()
    grpc = GrpcService(
        {rpc_server.PUT: put},
        clock,
        Turns(clock),
        certificates_are_optional=are_optional,
    )
    headers = [
        (b":method", b"POST"),
        (b":path", b"/" + rpc_server.PUT.encode()),
        (b"content-type", b"application/grpc"),
    ]
    handler = grpc.begin(MemoryStream(headers + more, certificate_name="ann"))
    handler.received(frame(b""))
    handler.half_closed()
    assert [caller.certificate_name for caller in callers] == [name]


@pytest.mark.parametrize(
    ("more", "user"), [([], "ann"), (["--client-cert-auth"], None)]
)
def test_a_required_certificate_stays_anonymous_with_an_access_file(
    tmp_path, more, user
):
    authority = Authority(tmp_path / "ca")
    own, path = authority.issue("127.0.0.1"), tmp_path / "access"
    path.write_text(f'[users.ann]\nsecret = "{cheap(b"apple")}"\n')
    machine = Machine()
    machine.files = RealFiles()
    found = security(
        machine,
        f"--cert-file={own.cert}",
        f"--key-file={own.key}",
        f"--trusted-ca-file={authority.path}",
        f"--access-file={path}",
        *more,
    )
    try:
        assert found.guard.by_certificate("ann").name == user
    finally:
        found.stopService()
        machine.close()
