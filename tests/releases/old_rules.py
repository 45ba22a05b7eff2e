"""
Samples whose logs have entries that today's rules would apply differently, such as
transactions that their release has refused.  Each is made by that release's own code.

    python -m tests.releases.old_rules COMMIT     makes samples/old-rules-COMMIT.tar.xz

A sample has `data/`, the directory of a member that was killed, with all writes in its
log alone; `reads.json`, what a client got from that member; and `continuous/`, if the
release has continuous backups.

Rule: a sample is never made again.
"""

import json
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.releases.samples import (
    SAMPLES,
    read,
    send,
    text,
    wait_until_shipped,
    without_the_machine,
)
from tests.support.processes import LocalCluster, until
from tests.support.releases import WITH_CONTINUOUS_BACKUP, code_of


def accept(node, *request):
    response = send(node.url, *request)
    assert response.status < 300, (request[0], response)


def refuse(node, *request):
    response = send(node.url, *request)
    assert 400 <= response.status < 500, (request[0], response)


def keys_of(name, count):
    """The range below `/name/`, as etcd's API names it, and `count` keys in it."""
    everything = {"key": text(b"/%s/" % name), "range_end": text(b"/%s0" % name)}
    return everything, [b"/%s/%04d" % (name, number) for number in range(count)]


def puts(keys, **fields):
    return [{"request_put": {"key": text(key), **fields}} for key in keys]


def fill(node, keys, **fields):
    for first in range(0, len(keys), 128):
        body = {"success": puts(keys[first : first + 128], **fields)}
        accept(node, "POST /v3/kv/txn", body)


def writes_of_0_2_0(node):
    """Compares of more than 2048 keys are refused, and an alarm stops no grant."""
    everything, keys = keys_of(b"compared", 2100)
    fill(node, keys)
    compare = {**everything, "target": "VERSION", "result": "EQUAL", "version": 1}
    body = {"compare": [compare], "success": puts([b"/never"])}
    refuse(node, "POST /v3/kv/txn", body)
    alarm = {"action": "ACTIVATE", "alarm": "NOSPACE"}
    accept(node, "POST /v3/maintenance/alarm", alarm)
    accept(node, "POST /v3/lease/grant", {"ID": 1, "TTL": 10**8})
    accept(node, "POST /v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
    accept(node, "PUT /leased?lease=1", "v")
    return ["/never", "/leased"]


def writes_of_0_4_0(node):
    """
    A transaction neither deletes nor sets more than 1000 keys, a lease with more ends
    in several entries, and the history does not mark an expiry.
    """
    everything, keys = keys_of(b"kept", 1500)
    fill(node, keys)
    deletion = [{"request_delete_range": everything}, *puts([b"/never"])]
    refuse(node, "POST /v3/kv/txn", {"success": deletion})
    refuse(node, "POST /v3/kv/txn", {"success": puts(keys_of(b"unset", 1001)[1])})
    accept(node, "POST /v3/lease/grant", {"ID": 1, "TTL": 10**8})
    fill(node, keys_of(b"leased", 1001)[1], lease=1)
    accept(node, "DELETE /_/leases/1")
    accept(node, "PUT /expired?ttl=1", "v")
    for key in "/leased/1000", "/expired":
        until(lambda key=key: send(node.url, f"GET {key}").status == 404, "it ends")
    return ["/kept/0000", "/kept/1499", "/never", "/unset/0000", "/leased/1000"]


WRITES = {"4e194d6": writes_of_0_2_0, "4ad2a2c": writes_of_0_4_0}
"""For each commit, what writes its entries and returns the keys that show them."""


def sample_of(commit):
    return SAMPLES / f"old-rules-{commit}.tar.xz"


def make(commit, directory):
    """Make the sample of a release, with an empty directory to work in."""
    (directory / "code").mkdir()
    names, options = ["data", "reads.json"], ["--data-dir", "data"]
    has_backup = commit in WITH_CONTINUOUS_BACKUP
    if has_backup:
        names.append("continuous")
        options += ["--backup-url", str(directory / "continuous"), "--max-txn-ops=2000"]
    cluster = LocalCluster(directory, options)
    cluster.prepare(1)
    node = cluster.nodes[1]
    node.tree = code_of(commit, directory / "code")
    try:
        cluster.start()
        if has_backup:  # so that the writes are in segments
            wait_until_shipped(node)
        keys = WRITES[commit](node)
        accept(node, "PUT /last", "v")  # its revision counts all changes before it
        requests = [(f"GET {key}",) for key in (*keys, "/last")]
        reads = {"data": [(one, read(node.url, one)) for one in requests]}
        (directory / "reads.json").write_text(json.dumps(reads, indent=1))
        if has_backup:
            wait_until_shipped(node)
    finally:
        cluster.end()
    with tarfile.open(sample_of(commit), "x:xz") as sample:
        for name in names:
            sample.add(directory / name, name, filter=without_the_machine)


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in WRITES:
        sys.exit(f"requires one of the commits {', '.join(WRITES)}")
    with TemporaryDirectory() as place:
        make(sys.argv[1], Path(place))
