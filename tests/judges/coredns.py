"""CoreDNS answers from records in the store, also while members are killed."""

from __future__ import annotations

import json
import socket
from functools import partial

from twisted.names import dns

from tests.judges.checks import Checks, wait
from tests.judges.cluster import Cluster
from tests.judges.programs import running
from tests.support.processes import free_ports

COREFILE = """\
.:{port} {{
    bind 127.0.0.1
    errors
    etcd test in-addr.arpa {{
        endpoint {urls}
    }}
}}
"""
RECORDS = {
    "db.test": {"host": "192.0.2.1"},
    "a.pool.test": {"host": "192.0.2.2", "port": 81},
    "b.pool.test": {"host": "192.0.2.3", "port": 82},
    "six.test": {"host": "2001:db8::6"},
    "note.test": {"text": "some words"},
    "alias.test": {"host": "db.test"},
    "1.2.0.192.in-addr.arpa": {"host": "db.test"},
}
VALUES = {
    dns.A: lambda record: record.dottedQuad(),
    dns.AAAA: lambda record: socket.inet_ntop(socket.AF_INET6, record.address),
    dns.SRV: lambda record: record.port,
    dns.TXT: lambda record: record.data[0],
    dns.PTR: lambda record: str(record.name),
}


def resolve(port: int, name: str, kind: int = dns.A) -> set[object] | int:
    """The values of a name, or the code of the error."""
    found = resolve_in_order(port, name, kind)
    return found if isinstance(found, int) else set(found)


def resolve_in_order(port: int, name: str, kind: int = dns.A) -> list[object] | int:
    """Like `resolve`, in the order of the answer.  Most clients use the first value."""
    question, answer = dns.Message(), dns.Message()
    question.addQuery(name.encode(), kind)
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.settimeout(10)
        server.connect(("127.0.0.1", port))
        server.send(question.toStr())
        answer.fromStr(server.recv(4096))
    records = (one.payload for one in answer.answers if one.type == kind)
    return answer.rCode or list(map(VALUES[kind], records))


def judge(store: Cluster, checks: Checks, program: str) -> None:
    """There is no cache: each query reads the store."""
    (port,) = free_ports(1)
    query = partial(resolve, port)

    def publish(name: str, **record: object) -> None:
        store.put("/".join(["/skydns", *name.split(".")[::-1]]), json.dumps(record))

    for name, record in RECORDS.items():
        publish(name, **record)
    corefile = store.directory / "Corefile"
    corefile.write_text(COREFILE.format(port=port, urls=" ".join(store.urls)))
    with running([program, "-conf", corefile], store.directory / "coredns.log"):
        wait(lambda: query("db.test") != dns.ESERVER, "CoreDNS reads the store", 30)
        checks.equal("A", query("db.test"), {"192.0.2.1"})
        checks.equal("A of a prefix", query("pool.test"), {"192.0.2.2", "192.0.2.3"})
        checks.equal("SRV", query("pool.test", dns.SRV), {81, 82})
        checks.equal("AAAA", query("six.test", dns.AAAA), {"2001:db8::6"})
        checks.equal("TXT", query("note.test", dns.TXT), {b"some words"})
        checks.equal("CNAME", query("alias.test"), {"192.0.2.1"})
        checks.equal("PTR", query("1.2.0.192.in-addr.arpa", dns.PTR), {"db.test"})
        checks.equal("an unknown name", query("other.test"), dns.ENAME)
        publish("db.test", host="192.0.2.4")
        checks.equal("the next query shows a change", query("db.test"), {"192.0.2.4"})
        right = sum(query("db.test") == {"192.0.2.4"} for _ in range(500))
        checks.equal("500 queries", right, 500)
        for member in range(3):
            with store.without(member):
                publish("db.test", host=(host := f"192.0.2.1{member}"))
                checks.soon(
                    f"a change without member {member}",
                    lambda host=host: query("db.test") == {host},
                )
