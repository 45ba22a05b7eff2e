"""Which connections the renewals of every client use, open and keep."""

import contextlib
import itertools
import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler

import pytest

from kvdb.client import TLS
from kvdb.client.leased.renewal_line import MAX_ABANDONED_HANDSHAKES
from tests.client.holders import holder, outlast_ttl, over_all_clients
from tests.client.network.web_server import Server
from tests.support.certificates import Authority
from tests.support.gate import gate_to
from tests.support.processes import PATIENCE, until

pytestmark = pytest.mark.slow

TTL = 6


class Handler(BaseHTTPRequestHandler):
    """Creates, renews and ends leases, and records which were renewed."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1  # a response leaves in one piece

    def do_POST(self):
        member = self.server
        if self.rfile.read(int(self.headers.get("Content-Length", 0))):
            lease = f"{next(member.ids):016x}"
        else:
            member.renewed.append(lease := self.path.rpartition("/")[2])
            member.may_renew.wait(PATIENCE)
        answer = {
            "id": lease,
            "ttl": member.ttl,
            "remaining": 1,
            "keys": [],
            "count": 0,
        }
        self.respond(member.status, json.dumps(answer).encode())

    def do_PUT(self):
        refusals = self.server.refusals
        self.respond(refusals.pop() if refusals else 200, b"")

    do_DELETE = do_GET = do_PUT

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("ETag", '"7"')
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass


class Site:
    """Two members behind one gate, and a client of that address."""

    def __init__(self, stack, kind, directory, is_secure, **options):
        context = None
        if is_secure:
            authority = Authority(directory)
            pair = authority.issue("127.0.0.1")
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pair.cert, pair.key)
            options["tls"] = TLS.from_files(authority.path)
        self.members = [self._member(stack, context) for _ in range(2)]
        ports = (member.server_port for member in self.members)
        self.gate = stack.enter_context(gate_to(*ports))
        url = f"{'https' if is_secure else 'http'}://127.0.0.1:{self.gate.port}"
        self.holder = stack.enter_context(holder(kind, url, **options))
        self._stack = stack

    def _member(self, stack, context):
        member = stack.enter_context(Server(("127.0.0.1", 0), Handler))
        member.ids, member.renewed = itertools.count(1), []
        member.status, member.may_renew = 200, threading.Event()
        member.may_renew.set()
        member.ttl = TTL
        member.refusals = []  # the statuses for the next puts
        if context is not None:
            member.socket = context.wrap_socket(
                member.socket, server_side=True, do_handshake_on_connect=False
            )
        threading.Thread(target=member.serve_forever, args=(0.01,)).start()
        stack.callback(member.shutdown)
        stack.callback(member.may_renew.set)
        return member

    def lease(self):
        """Keep a lease that the members have just created, until the test ends."""
        lease = self.holder.run(self.holder.client.create_lease, TTL)
        return self.keep(lease)

    def keep(self, lease):
        """Keep an existing lease, until the test ends."""
        kept = self.holder.enter(lambda client: client.keep_alive(lease))
        self._stack.callback(self.holder.exit, kept)
        return kept

    def renewals(self):
        return [lease for member in self.members for lease in member.renewed]


@pytest.fixture
def site(tmp_path):
    """Gives a `Site` in a block, so that it ends in the test's thread."""

    @contextlib.contextmanager
    def running(kind, is_secure=True, **options):
        with contextlib.ExitStack() as stack:
            yield Site(stack, kind, tmp_path, is_secure, **options)

    return running


@pytest.mark.parametrize("is_secure", [True, False])
@over_all_clients
def test_many_leases_share_the_one_open_connection(kind, is_secure, site):
    with site(kind, is_secure) as one:
        one.holder.run(one.holder.client.create_lease, TTL)
        one.gate.shut()
        leases = [one.keep(f"{n:016x}") for n in range(1, 9)]
        # All leases are due during the first renewal, and a round takes so long that
        # second renewals are sent beside the first ones.
        one.gate.delay = 0.15
        outlast_ttl(*leases)
        assert len(one.gate.relayed) == 1


@over_all_clients
def test_the_slow_renewals_of_100_leases_do_not_wait_for_each_other(kind, site):
    with site(kind, is_secure=False) as one:
        # The client, the gate and the members share one interpreter, which a busy
        # machine leaves too little time for more frequent renewals.
        for member in one.members:
            member.ttl = 3 * TTL
        leases = [one.keep(f"{n:016x}") for n in range(1, 101)]
        one.gate.delay = 1.0
        outlast_ttl(*leases)


@over_all_clients
def test_a_lost_lease_keeps_a_handshake_but_is_not_renewed_on_it(kind, site):
    with site(kind) as one:
        lease = one.lease()
        one.gate.shut()
        one.members[0].status = 503
        until(lambda: lease.is_lost, "the lease is lost")
        until(lambda: one.gate.waiting == MAX_ABANDONED_HANDSHAKES, "the others left")
        renewals, opened = one.renewals(), one.gate.opened
        one.gate.open()
        until(lambda: len(one.gate.relayed) == 2, "the handshake is admitted")
        transport = one.holder.client
        transport = getattr(transport, "_idle", transport)._calls.transport
        url = one.holder.client.endpoints[0]
        until(lambda: one.holder.run(transport.reserve, url), "it is complete")
        one.holder.run(one.holder.client.renew_lease, "00000000000000ff")
        assert one.renewals() == [*renewals, "00000000000000ff"]
        assert one.gate.opened == opened


@pytest.mark.parametrize("fault", ["hangs", "refuses"])
@over_all_clients
def test_one_failed_renewal_leaves_a_bad_member_behind_one_address(kind, fault, site):
    with site(kind) as one:
        lease = one.lease()
        bad, good = one.members
        bad.renewed.clear()
        if fault == "hangs":
            bad.may_renew.clear()
        else:
            bad.status = 503
        until(lambda: len(good.renewed) >= 2, "the other member renews the lease")
        # A connection that has refused is tried once more, beside the new one.
        assert (len(bad.renewed), one.gate.opened) == (1 + (fault == "refuses"), 2)
        assert not lease.is_lost


@over_all_clients
def test_a_renewal_does_not_wait_for_a_member_that_a_call_has_left(kind, site):
    with site(kind, timeout=TTL, attempt_timeout=TTL) as one:
        client, run = one.holder.client, one.holder.run
        hung, other = one.members
        lease = run(client.create_lease, TTL)
        hung.may_renew.clear()
        hung.refusals, other.refusals = [503], [503]
        run(client.put, "/k", "")  # its third connection serves
        run(client.renew_lease, lease)
        assert other.renewed == [lease]


@over_all_clients
def test_a_hung_member_cannot_renew_a_lease_long_after_its_block(kind, site):
    with site(kind) as one:
        lease, (hung, other) = one.lease(), one.members
        hung.may_renew.clear()
        until(lambda: other.renewed, "the other member renews the lease")
        one.holder.exit(lease)
        until(lambda: hung.server_port in one.gate.left, "it is left", seconds=20)


@over_all_clients
def test_a_program_without_leases_needs_one_connection(kind, site):
    with site(kind) as one:
        for _ in range(3):
            one.holder.run(one.holder.client.put, "/k", "")
        assert one.gate.opened == 1


@over_all_clients
def test_closing_the_client_closes_the_connection_of_an_abandoned_renewal(kind, site):
    with site(kind) as one:
        lease = one.lease()
        one.gate.shut()
        one.members[0].status = 503
        until(lambda: one.gate.waiting, "a renewal waits for a connection")
        one.holder.exit(lease)
        one.holder.run(one.holder.client.close)
        until(lambda: not one.gate.waiting, "its connection is closed")
