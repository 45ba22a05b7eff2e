"""
Samples of what each released state has stored, made by that state's own code.

    python -m tests.releases.samples COMMIT     makes samples/COMMIT.tar.xz

A sample has `data/`, the directory of a member that was killed, with a part of the
writes in its log alone; `backup`; and `reads.json`, what a client got from that member.
Later samples have more:

    continuous/     from 0.3.0 on: the member's continuous backup
    kvdb-cluster/   from the last state of 0.3.0 on: what `kvdbctl init` has written
    backup.age      from 0.4.0 on: an encrypted backup, with its key in `identity`
    encrypted/      from 0.5.0 on: a continuous backup of one write, for that key
    rejoin/         from 0.6.0 on: a cluster with `--rejoin`; see `make_rejoin`
    conflict/       from 0.7.0 on: members that must not start; see `make_conflict`
    recipes/        from 0.9.0 on: a member with keyed jobs and a lock's reader
    by-name/        from 0.12.0 on: what `init` writes if kvdbctl came from an index
    saved/          from 0.13.0 on: the history that `snapshot save URL` begins
    restored/       from 0.13.0 on: `backup`, restored and not yet started
    upgraded/       from 0.13.0 on: a member of 0.12.0 that has begun a checksum

From 0.5.0 on, `kvdb-cluster/` also has what `apply` and an interrupted recovery leave,
from 0.6.0 on the token of its source and the list of lost members, from 0.7.0 on the
setting `nightly-backup`, and from 0.11.0 on a machine with `keep-release`.  From 0.12.0
on, the log in `data/` has an entry that ends several leases.  From 0.14.0 on, the
machine in `by-name/` has a `new-cluster.toml`.

Rule: a sample is never made again.  What a release can store in addition gets a write
and a read here, before its sample is made.
"""

import json
import os
import re
import shutil
import signal
import sys
import tarfile
import time
from base64 import b64encode
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.age_keys import new_key
from tests.support.processes import LocalCluster, ask, until
from tests.support.releases import (
    RELEASES,
    WITH_CONTINUOUS_BACKUP,
    code_of,
    in_layout_of,
    kvdbctl_of,
    python_of,
    released_since,
)

SAMPLES = Path(__file__).with_name("samples")
WITH_ADMINISTRATOR = released_since("7054c41")
WITH_ENCRYPTION = released_since("4ad2a2c")
WITH_RECIPES = released_since("ab279a3")[1:]
AFTER_0_11 = released_since("5251bde")[1:]
AFTER_0_12 = released_since("128b023")[1:]
AFTER_0_13 = released_since("2444599")[1:]
HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
LEARNER = 9
REPLICAS = [7, 8]
NOWHERE = "http://127.0.0.1:1"
RETRY = {"Idempotency-Key": "retried"}
LARGE_REVISION_KEYS = 2048
"""Enough for the events of their deletion to be stored in parts."""
KEPT_ABANDONED_LEASES = 2
PERMITTED_LEASE = 8
EXPIRING_KEYS = [f"/expiring/{number:02}" for number in range(20)]
"""Enough for some of them to expire within one tick, and so to share a log entry."""
KEPT_COPIES = ["data.000000000000002a.rejoin-1", "data.old-20270104-1"]
SOURCE = "git+http://ann:made-up@127.0.0.1:1/kvdb.git"
LOST_MEMBER = ("000000000000001f", "000000000000002a", "https://127.0.0.6:12380")

# `apply` needs machines, so its functions that write these files are called directly.
LEAVE_FILES_OF_APPLY = """
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

from kvdb.tools.deploy import versions
from kvdb.tools.deploy.administrator import open_administrator
from kvdb.tools.deploy.apply.refounding import Refounding

versions._author = lambda: "ann@laptop"
with open_administrator(Path("kvdb-cluster/admin"), datetime.now(UTC)) as admin:
    versions.record_version(admin, [])
    others = [machine.peer_url for machine in admin.record.machines]
    admin.add_machine(4, "https://127.0.0.5:12379", others, is_replica=True)
    versions.record_version(admin, [])
    run = SimpleNamespace(_admin=admin)
    Refounding._note_unfinished(run, "--recover", host="127.0.0.2", cluster_id="1f")
"""

# A survivor of a recovery gets the same list as the administrator's directory.
LEAVE_TOKEN_AND_LOST_MEMBER = f"""
import shutil
from datetime import UTC, datetime
from pathlib import Path

from attrs import evolve

from kvdb.tools.deploy.administrator import open_administrator
from kvdb.tools.deploy.apply.source import keep_login
try:
    from kvdb.tools.deploy.abandoned_machines import AbandonedMember, record_abandoned
except ImportError:  # the names of 0.6.0
    from kvdb.tools.deploy.lost_machines import LostMember as AbandonedMember
    from kvdb.tools.deploy.lost_machines import record_lost as record_abandoned

with open_administrator(Path("kvdb-cluster/admin"), datetime.now(UTC)) as admin:
    admin.change(evolve(admin.record, source=keep_login({SOURCE!r}, admin.path)))
    record_abandoned(admin, [AbandonedMember(*{LOST_MEMBER!r})])
    shutil.copy(admin.path / "lost-members.txt", "data/log")
"""

# After an installation from an index, kvdbctl does not know where it came from.
INIT_BY_NAME = """
from kvdb.tools.cli.entry import main
from kvdb.tools.cli.machines import init

init.own_source = lambda: ""
main()
"""

# A real member moves its data too fast to be killed in the middle.
INTERRUPT_MOVE = """
from contextlib import suppress

from kvdb.core.wal import aside

class Interrupted(aside._LocalFiles):
    def rename(self, old, new):
        if "/log/" in old:
            raise InterruptedError
        super().rename(old, new)

with suppress(InterruptedError):
    aside.set_aside(Interrupted(), "moving")
"""

# A directory may still have a copy that release 0.7.0 has labelled for deletion.
KEEP_COPIES = """
import os
import shutil

from kvdb.core.wal import aside

for _ in range(2):
    shutil.copytree("contradicted", "kept", copy_function=os.link, dirs_exist_ok=True)
    aside.set_aside(aside._LocalFiles(), "kept")
    aside.label_copies(aside._LocalFiles(), "kept", "20270104")
os.rename("kept/data.old-20270104-2", "kept/data.000000000000002a.rejoin-1")
"""

# The program ends without closing its client, which would release what it holds.
LEAVE_RECIPES = """
import os
import sys

from kvdb.client.sync import Client

client = Client(sys.argv[1])
reader = client.lock("/lock", ttl=10**8, shared=True)
reader.acquire()
queue = client.queue("/queue", ttl=2)
queue.put("claimed", key="running")
job = queue.claim()
queue.put("put during the claim", key="running")
queue.put("waiting", key="waiting")
queue.put("without a key")
os._exit(0)
"""


def text(data):
    return b64encode(data).decode()


def send(url, line, body=None, headers=None):
    """A request as the user root, if there are users."""
    method, target = line.split()
    data = json.dumps(body) if isinstance(body, dict) else body
    data = data.encode() if isinstance(data, str) else data
    root = {"Authorization": "Basic " + text(b"root:root")}
    return ask(method, url + target, data, root | (headers or {}))


def writes(protocol, part):
    """
    Everything that a release can store; once for the store, once for the log.  A GET
    among these requests stands for a wait until its key has expired.
    """
    name = f"/{part}"
    if protocol >= 5:
        yield "POST /_/compact", {"revision": 100, "advance": True}
    for value in ("first", "second", "é\n"):
        yield f"PUT {name}/text", value
    yield f"PUT {name}/%00%ff", bytes(range(256))
    yield f"PUT {name}/empty", "", {"If-None-Match": "*"}
    for _ in range(3):  # enough history for a mark of its size
        yield f"PUT {name}/long", bytes(400_000)
    yield (f"DELETE {name}/long",)
    yield "PUT /retried", "once", RETRY
    yield f"POST /{part + 1}", NOWHERE, {"Idempotency-Key": f"member {part}"}
    yield (f"DELETE /{part + 1}",)
    if protocol < 4:
        return
    for lease in (part, part + 2):
        yield "POST /v3/lease/grant", {"ID": lease, "TTL": 10**8}
        yield f"PUT /_/key/leased{lease}?lease={lease}", "v"
    yield (f"POST /_/leases/{part}",)
    if protocol >= 6:  # one log entry renews both leases
        renewals = [json.dumps({"ID": lease}) for lease in (part, part + 2)]
        yield "POST /v3/lease/keepalive", "\n".join(renewals)
    yield (f"DELETE /_/leases/{part + 2}",)
    both = [{"put": f"{name}/a", "value": "1"}, {"put": f"{name}/b", "value": "2"}]
    yield "POST /_/txn", {"then": both}, {"Idempotency-Key": f"both {part}"}
    if protocol >= 8:
        yield from writes_of_format_5(part)
    if protocol >= 10:
        yield from writes_of_format_7(part)
    user = "root" if part == 1 else "ann"
    right = {"permType": "READ", "key": text(b"/1/"), "range_end": text(b"/10")}
    yield "POST /v3/auth/role/add", {"name": user}
    yield "POST /v3/auth/role/grant", {"name": user, "perm": right}
    yield "POST /v3/auth/user/add", {"name": user, "password": user}
    yield "POST /v3/auth/user/grant", {"user": user, "role": user}
    if part == 1:
        yield "POST /v3/auth/enable", {}
        yield "POST /v3/auth/authenticate", {"name": "root", "password": "root"}
        yield "POST /_/compact", {"revision": 102 if protocol >= 5 else 3}
    else:
        if protocol >= 11:
            yield from writes_of_format_8()
            yield from ((f"PUT {key}?ttl=1", "v") for key in EXPIRING_KEYS)
            yield from ((f"GET {key}",) for key in EXPIRING_KEYS)
        yield "POST /v3/maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE"}


def large_revision_keys(part):
    return [f"/many{part}/{number:04}" for number in range(LARGE_REVISION_KEYS)]


def writes_of_format_5(part):
    """A revision in parts, the leases of puts with a TTL, and a replica."""
    puts = [{"put": key, "value": ""} for key in large_revision_keys(part)]
    for first in range(0, len(puts), 128):
        yield "POST /_/txn", {"then": puts[first : first + 128]}
    yield (f"DELETE /_/kv?prefix=/many{part}/",)
    # One lease is forgotten, two are abandoned, and the last has the key.
    for _ in range(KEPT_ABANDONED_LEASES + 2):
        yield f"PUT /_/key/ttl{part}?ttl={10**8}", "v"
    if part == 1:
        yield "POST /_/members?learner=true", {"id": REPLICAS[0], "url": f"{NOWHERE}0"}


def retried_writes_of_format_7(part):
    """Additions, and writes that create, end or keep a lease, with idempotency keys."""

    def key(name):
        return {"Idempotency-Key": f"{name} {part}"}

    add = f"POST /_/add?key=/{part}/counter"
    yield f"{add}&amount=-{2**40}&ttl={10**8}", None, key("new counter")
    yield f"{add}&amount=5", None, key("addition")
    for name, lease in (("held", f"a{part}"), ("released", f"b{part}")):
        put = {"put": f"/{part}/{name}", "value": "v", "lease": lease}
        body = {"create_lease": {"id": lease, "ttl": 10**8}, "then": [put]}
        yield "POST /_/txn", body, key(name)
    body = {"end_lease": f"b{part}", "then": [{"delete": f"/{part}/b"}]}
    yield "POST /_/txn", body, key("release")
    yield f"PUT /{part}/held?keep_lease=true", "kept", key("kept lease")


def writes_of_format_7(part):
    """The writes that are retried, a lease that ends in two entries, and an expiry."""
    yield from retried_writes_of_format_7(part)
    yield (f"POST /_/add?key=/{part}/counter",)
    # The transaction writes a key of the lease, so a later entry deletes that key.
    put = {"put": f"/{part}/ended", "value": "v", "lease": f"c{part}"}
    yield "POST /_/txn", {"create_lease": {"id": f"c{part}", "ttl": 600}, "then": [put]}
    yield "POST /_/txn", {"end_lease": f"c{part}", "then": [put]}
    yield f"PUT /{part}/expired?ttl=1", "v"
    yield (f"GET /{part}/expired",)


def writes_of_format_8():
    """A user with a narrow role writes under a lease, so that permits have ranges."""
    right = {"permType": "READWRITE", "key": text(b"/8/"), "range_end": text(b"/80")}
    yield "POST /v3/auth/role/add", {"name": "bob"}
    yield "POST /v3/auth/role/grant", {"name": "bob", "perm": right}
    yield "POST /v3/auth/user/add", {"name": "bob", "password": "bob"}
    yield "POST /v3/auth/user/grant", {"user": "bob", "role": "bob"}
    bob = {"Authorization": "Basic " + text(b"bob:bob")}
    yield "PUT /8/kept", "v", bob
    yield "POST /v3/lease/grant", {"ID": PERMITTED_LEASE, "TTL": 600}, bob
    yield f"PUT /8/revoked?lease={PERMITTED_LEASE}", "v", bob
    yield f"DELETE /_/leases/{PERMITTED_LEASE}", None, bob


def reads_of_the_data(protocol):
    """Their responses are the same in a restored cluster."""
    yield ("GET /_/kv",)
    yield ("GET /1/%00%ff",)
    yield "PUT /retried", "once", RETRY
    if protocol >= 4:
        ann = {"Authorization": "Basic " + text(b"ann:ann")}
        yield from (("GET /1/text", None, ann), ("GET /2/text", None, ann))
        yield from (("GET /_/leases",), ("GET /_/leases/1",), ("GET /_/leases/2",))
        yield "POST /v3/auth/user/list", {}
        yield "POST /v3/auth/role/get", {"role": "ann"}
        yield "POST /v3/maintenance/alarm", {"action": "GET"}
    for part in (1, 2) if protocol >= 10 else ():
        yield from retried_writes_of_format_7(part)
        yield (f"GET /_/leases/a{part}",)


def reads_of_the_cluster(protocol, newest):
    """History, and members that were removed."""
    for part in (1, 2) if protocol >= 10 else ():
        for name in ("counter", "held", "released", "ended", "expired"):
            yield (f"GET /_/history?key=/{part}/{name}",)
    for revision in range(max(1, newest - 30), newest + 1):
        yield from ((f"GET /{part}/text?revision={revision}",) for part in (1, 2))
    yield from ((f"POST /{node}", "http://127.0.0.1:2") for node in (2, 3))


def write(node, request):
    """Send one of the requests of `writes`."""
    if request[0].startswith("GET "):
        until(lambda: send(node.url, *request).status == 404, "the key expires")
    else:
        response = send(node.url, *request)
        assert response.status < 300, (request[0], response)


def read(url, request):
    """What lasts of a response."""
    response = send(url, *request)
    found = {"status": response.status, "etag": response.headers.get("ETag")}
    if response.status >= 400:
        return found
    if "json" not in response.headers.get("Content-Type", ""):
        return {**found, "body": text(response.body)}

    def lasting(fields):
        passing = ("header", "revision", "seconds_left")
        return {name: one for name, one in fields.items() if name not in passing}

    return {**found, "body": json.loads(response.body, object_hook=lasting)}


def wait_until_shipped(node):
    """Wait until the continuous backup has everything that was written so far."""
    # The backup's revision would not tell, because a change of accounts has none.
    written = time.monotonic()

    def is_shipped():
        waited = time.monotonic() - written
        age = send(node.url, "GET /_/status").json()["backup"]["age_seconds"]
        return age is not None and age < waited - 1

    until(is_shipped, "the continuous backup is complete")


def keep_few_abandoned_leases(code):
    """
    Lower the limit beyond which the release in `code` forgets leases.  It is no part of
    a format, and 20,000 random ids would make the sample many times larger.
    """
    path = code / in_layout_of(code, "kvdb/core/store/leases.py")
    pattern = r"(?m)^(MAX_ABANDONED_LEASES: Final =) .*"
    source, count = re.subn(pattern, rf"\1 {KEPT_ABANDONED_LEASES}", path.read_text())
    assert count == 1
    path.write_text(source)


def wait_until_forgotten(node, protocol, part):
    """Wait until the leader has ended the abandoned leases beyond its limit."""
    # Each part leaves one granted lease, and one of a put with a TTL.  Format 7 adds
    # that of a counter, and one that a transaction has created.
    left = (4 if protocol >= 10 else 2) * part + KEPT_ABANDONED_LEASES
    until(
        lambda: len(send(node.url, "GET /_/leases").json()["leases"]) == left,
        "leases are forgotten",
    )


def make_encrypted_backup(code, directory, key):
    """Write `encrypted/`.  The long values of `writes` would not compress in it."""
    backup = ["--backup-url", str(directory / "encrypted"), "--backup-recipient", key]
    cluster = LocalCluster(directory, ["--data-dir", "other", *backup])
    cluster.prepare(1)
    node = cluster.nodes[1]
    node.tree = code
    try:
        cluster.start()
        wait_until_shipped(node)  # so that the write is in a segment
        assert node.put("secret", b"v").status == 204
        wait_until_shipped(node)
    finally:
        cluster.end()


def is_voter(node, member_id):
    """Whether `node` serves, and votes with this id."""
    if not node.ready():
        return False
    status = node.status()
    return status["id"] == member_id and status["role"] in ("follower", "leader")


def compact_at_large_deletion(node):
    """Delete over 1 MiB at one revision, and have the store drop those values."""
    puts = [{"put": key, "value": "v" * 600} for key in large_revision_keys(1)]
    for first in range(0, len(puts), 128):
        body = {"then": puts[first : first + 128]}
        assert node.ask("POST", "/_/txn", json.dumps(body).encode()).status == 200
    assert node.ask("DELETE", "/_/kv?prefix=/many1/").status == 200
    body = json.dumps({"revision": node.status()["revision"], "physical": True})
    assert node.ask("POST", "/v3/kv/compaction", body.encode()).status == 200


def make_rejoin(code, directory):
    """
    Write `rejoin/`, whose cluster has compacted at the revision of a large deletion:

        data/kvdb-1     has one replacement in its store, and the next in its log alone
        data/kvdb-2     member 5, which has replaced member 4, the successor of member 2
        data/kvdb-3     is marked as an older copy
        held-back/      a founder that has met member 1, which is of another cluster
        moving/         the same, with its store moved aside, but not yet its log
        backup, continuous/
    """
    directory.mkdir()
    backup = ["--backup-url", str(directory / "continuous")]
    cluster = LocalCluster(directory, [*backup, "--rejoin"])
    cluster.prepare(3)
    first, emptied, copied = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.tree = code

    def replace(new_id):
        emptied.kill()
        shutil.rmtree(directory / "data/kvdb-2")
        emptied.start()
        until(lambda: is_voter(emptied, new_id), "the member is replaced")

    try:
        cluster.start()
        replace(4)  # which waits for store format 6
        assert first.put("kept", b"v").status == 204
        compact_at_large_deletion(first)
        first.stop()
        first.start()
        first.wait_ready()
        wait_until_shipped(cluster.leader())  # so that the next one is in a segment
        replace(5)
        wait_until_shipped(cluster.leader())
        (directory / "backup").write_bytes(first.ask("GET", "/_/snapshot").body)

        copied.stop()
        shutil.copytree(directory / "data/kvdb-3", directory / "copy")
        copied.start()
        copied.wait_ready()
        copied.stop()
        shutil.rmtree(directory / "data/kvdb-3")
        (directory / "copy").rename(directory / "data/kvdb-3")
        copied.options.remove("--rejoin")
        copied.start()
        assert copied.wait() == 1

        # It takes the free ports of the member that has exited.
        urls = f"--cluster={first.peer_url},{copied.peer_url}"
        copied.options = ["--id=2", urls, f"--port={copied.port}"]
        copied.options.append("--data-dir=held-back")
        copied.start()
        until((directory / "held-back/log/HELD_BACK").exists, "the founder holds back")
    finally:
        cluster.end()
    shutil.copytree(
        directory / "held-back", directory / "moving", copy_function=os.link
    )
    python_of(code, directory, "-c", INTERRUPT_MOVE)
    for log in directory.glob("*.log"):
        log.unlink()


def make_recipes(code, directory):
    """Write `recipes/`, with the keys that the release's own Python client leaves."""
    cluster = LocalCluster(directory, ["--data-dir", "recipes"])
    cluster.prepare(1)
    node = cluster.nodes[1]
    node.tree = code
    try:
        cluster.start()
        python_of(code, directory, "-c", LEAVE_RECIPES, node.url)
    finally:
        cluster.end()


def make_upgraded(code, directory):
    """Write `upgraded/`, whose log has the entry at which the checksum begins."""
    (directory / "earlier").mkdir()
    cluster = LocalCluster(directory, ["--data-dir", "upgraded"])
    cluster.prepare(1)
    node = cluster.nodes[1]
    try:
        node.tree = code_of("128b023", directory / "earlier")
        cluster.start()
        assert node.put("kept", b"v").status == 204
        first = node.status()["applied_index"] + 1  # the empty entry of the next term
        node.stop()
        node.tree = code
        cluster.start()
        until(lambda: node.status()["applied_index"] > first, "the checksum begins")
    finally:
        cluster.end()


def make_conflict(code, directory):
    """
    Write `conflict/`, from a cluster whose majority was restored from snapshots:

        contradicted/   the third member, which alone has the key /only-here
        kept/           a directory with that data in both kinds of kept copies
        rejoining/      an empty member that has learned that its cluster exists
    """
    directory.mkdir()
    cluster = LocalCluster(directory, ["--rejoin"])
    cluster.prepare(3)
    *restored, survivor = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.tree = code
    try:
        cluster.start()
        for node in restored:
            node.signal(signal.SIGSTOP)
            data = directory / f"data/kvdb-{node.number}"
            shutil.copytree(data, directory / f"data/snapshot-{node.number}")
            node.signal(signal.SIGCONT)
        for _ in range(5):  # more entries than a new leader writes
            assert survivor.put("only-here", b"v").status == 204
        survivor.stop()
        cluster.end()
        for node in restored:
            node.options.append(f"--data-dir=data/snapshot-{node.number}")
            node.start()
        for node in restored:
            node.wait_ready()
        survivor.start()
        assert survivor.wait() == 1

        # The member that is left is no majority, and so cannot replace this one.
        emptied = restored[0]
        emptied.kill()
        emptied.options[-1] = "--data-dir=rejoining"
        emptied.start()
        until(lambda: "this member waits to be" in emptied.log, "it waits")
        emptied.stop()
    finally:
        cluster.end()
    (directory / "data/kvdb-3").rename(directory / "contradicted")
    shutil.rmtree(directory / "data")
    python_of(code, directory, "-c", KEEP_COPIES)
    for log in directory.glob("*.log"):
        log.unlink()


def make_administrator(commit, code, directory):
    """Write `kvdb-cluster/`, with certificates that outlast the tests."""
    options = "--bin-dir /opt/kvdb/bin --days 36500 --ca-days 36500"
    kvdbctl_of(code, directory, f"init {' '.join(HOSTS)} {options}")
    admin = "--profile kvdb-cluster/admin"
    kvdbctl_of(code, directory, f"{admin} cert issue app")
    option = "max-value-bytes = 3000\n"
    if RELEASES[commit] >= 9:  # init has written `rejoin`
        option += "memory = 256\n"
    if RELEASES[commit] < 7:  # options were edited in the machines' directories
        for path in directory.glob("kvdb-cluster/kvdb-*/kvdb.toml"):
            path.write_text(path.read_text() + option)
    else:
        path = directory / "kvdb-cluster/admin/cluster.toml"
        record = path.read_text().replace("\n[options]\n", f"\n[options]\n{option}")
        if RELEASES[commit] >= 8:  # for the last machine
            record += "[machines.options]\nleader-priority = 2\n"
        if RELEASES[commit] >= 10:
            record = f"nightly-backup = true\n{record}"
        if RELEASES[commit] >= 11:  # for the first machine
            table = "\n[[machines]]\n"
            record = record.replace(table, f"{table}keep-release = true\n", 1)
        path.write_text(f'certificate-names = ["kvdb.example"]\n{record}')
        kvdbctl_of(code, directory, f"{admin} apply --write-only")
    if RELEASES[commit] >= 8:
        python_of(code, directory, "-c", LEAVE_FILES_OF_APPLY)
    if RELEASES[commit] >= 9:
        python_of(code, directory, "-c", LEAVE_TOKEN_AND_LOST_MEMBER)


def make(commit, directory):
    """Make the sample of a state, with an empty directory to work in."""
    protocol = RELEASES[commit]
    (directory / "code").mkdir()
    code = code_of(commit, directory / "code")
    names, options = ["data", "backup", "reads.json"], ["--data-dir", "data"]
    if commit in WITH_CONTINUOUS_BACKUP:
        names.append("continuous")
        options += ["--backup-url", str(directory / "continuous")]
    if protocol >= 9:
        names.append("rejoin")
        make_rejoin(code, directory / "rejoin")
    if protocol >= 10:
        names.append("conflict")
        make_conflict(code, directory / "conflict")
    if commit in WITH_RECIPES:
        names.append("recipes")
        make_recipes(code, directory)
    key = new_key(directory / "identity").public
    if protocol >= 8:
        names.append("encrypted")
        make_encrypted_backup(code, directory, key)
        keep_few_abandoned_leases(code)
    cluster = LocalCluster(directory, options)
    cluster.prepare(1)
    node = cluster.nodes[1]
    node.tree = code
    try:
        for part in (1, 2):
            cluster.start()
            for request in writes(protocol, part):
                write(node, request)
            if protocol >= 8:
                wait_until_forgotten(node, protocol, part)
            if commit in WITH_CONTINUOUS_BACKUP:
                wait_until_shipped(node)
            if part == 1:
                node.stop()
        assert send(node.url, f"POST /{LEARNER}", NOWHERE).status == 204
        if protocol >= 8:  # a replica that is in the log alone
            replica = {"id": REPLICAS[1], "url": f"{NOWHERE}1"}
            assert send(node.url, "POST /_/members?learner=true", replica).status == 201
        newest = send(node.url, "GET /_/status").json()["revision"]
        asked = {
            "data": reads_of_the_data(protocol),
            "cluster": reads_of_the_cluster(protocol, newest),
        }
        reads = {
            kind: [(one, read(node.url, one)) for one in asked[kind]] for kind in asked
        }
        (directory / "reads.json").write_text(json.dumps(reads, indent=1))
        (directory / "backup").write_bytes(send(node.url, "GET /_/snapshot").body)
        if commit in WITH_ENCRYPTION:
            names += ["backup.age", "identity"]
            (directory / "password").write_text("root")
            login = f"--endpoints {node.url} --user root --password-file password"
            line = f"{login} snapshot save backup.age --recipient {key}"
            kvdbctl_of(code, directory, line)
        if commit in AFTER_0_12:
            url = (directory / "saved").as_uri()
            kvdbctl_of(code, directory, f"{login} snapshot save {url}")
    finally:
        cluster.end()
    if commit in AFTER_0_12:
        names += ["saved", "restored", "upgraded"]
        line = f"snapshot restore backup --data-dir restored --id 1 --cluster {NOWHERE}"
        kvdbctl_of(code, directory, line)
        make_upgraded(code, directory)
    if commit in WITH_ADMINISTRATOR:
        names.append("kvdb-cluster")
        make_administrator(commit, code, directory)
    if commit in AFTER_0_11:
        names.append("by-name")
        line = f"init {HOSTS[0]} --output-dir by-name --days 36500 --ca-days 36500"
        python_of(code, directory, "-c", INIT_BY_NAME, *line.split())
    with tarfile.open(SAMPLES / f"{commit}.tar.xz", "x:xz") as sample:
        for name in names:
            sample.add(directory / name, name, filter=without_the_machine)


def without_the_machine(file):
    file.uid, file.gid, file.uname, file.gname = 0, 0, "", ""
    return None if Path(file.name).name.startswith("LOG") else file


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in RELEASES:
        sys.exit("requires a commit that tests/support/releases.py lists")
    with TemporaryDirectory() as place:
        make(sys.argv[1], Path(place))
