"""A real etcd that can be stopped and started, and what clients see of a server."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue

import grpc
import pytest

from kvdb.api.etcd.messages import METHODS
from tests.support.grpc_methods import method
from tests.support.offline_commands import run, status
from tests.support.processes import LocalCluster, free_ports, until

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
LEASES = (5, 6, -7, 1 << 62)
KEYS = (b"a", b"a\0", b"a\0b", b"ab", b"b", b"b\xff", b"c", b"d/1", b"d/2", b"\xff")

_BY_SHORT_NAME = {
    name.partition("/")[2]: name for name in METHODS if "etcdserverpb" in name
}


class Api:
    """Calls methods of etcd's API by their short names."""

    def __init__(self, channel, token=None):
        self.channel = channel
        self.metadata = [("token", token)] if token else []

    def __call__(self, short_name, /, **fields):
        name = _BY_SHORT_NAME[short_name]
        request = METHODS[name].request(**fields)
        return method(self.channel, name)(request, metadata=self.metadata, timeout=60)

    def login(self, name, password):
        return Api(
            self.channel, self("Authenticate", name=name, password=password).token
        )

    def is_serving(self):
        try:
            self("Range", key=b"a")
        except grpc.RpcError as error:
            return "user name is empty" in error.details() or error.code() in (
                grpc.StatusCode.UNAUTHENTICATED,
                grpc.StatusCode.PERMISSION_DENIED,
            )
        return True

    def save(self, path):
        name = _BY_SHORT_NAME["Snapshot"]
        pieces = method(self.channel, name)(
            METHODS[name].request(), metadata=self.metadata
        )
        path.write_bytes(b"".join(piece.blob for piece in pieces))
        return path

    def events(self, start, last):
        """The events of the revisions from `start` to `last`, or the compacted one."""
        name, requests = _BY_SHORT_NAME["Watch"], SimpleQueue()
        create = {**EVERYTHING, "start_revision": start, "prev_kv": True}
        requests.put(METHODS[name].request(create_request=create))
        stream = method(self.channel, name)(iter(requests.get, None), timeout=60)
        found = []
        try:
            for response in stream:
                if response.compact_revision:
                    return response.compact_revision
                found += response.events
                if found and found[-1].kv.mod_revision >= last:
                    return found
        finally:
            requests.put(None)
            stream.cancel()
        raise AssertionError("the watch has ended")

    def view(self, compacted):
        """Everything that clients can learn about keys, history and leases."""
        revision = self("Range", key=b"a").header.revision
        seen = {"revision": revision}
        for at in range(max(compacted - 1, 1), revision + 2):
            try:
                found = self("Range", **EVERYTHING, revision=at)
                seen["range", at] = found.count, list(found.kvs)
            except grpc.RpcError as error:
                seen["range", at] = error.details()
        for start in {compacted - 1, compacted, compacted + 1, revision - 3, revision}:
            if start > 0:
                seen["watch", start] = self.events(start, revision)
        for lease in self("LeaseLeases").leases:
            found = self("LeaseTimeToLive", ID=lease.ID, keys=True)
            seen["lease", lease.ID] = found.grantedTTL, sorted(found.keys)
        return seen


def write_history(api, seed, steps=150):
    """
    Make seeded random changes, compact at a revision with a put, and return that.  A
    deletion would do too, but only some releases of etcd keep its event.
    """
    chance = random.Random(seed)

    def put(key):
        value = chance.randbytes(chance.choice([0, 3, 3, 300, 9000]))
        return {"key": key, "value": value, "lease": chance.choice((0, 0, *LEASES))}

    def step(key):
        if chance.random() < 0.3:
            return {"request_delete_range": {"key": key}}
        return {"request_put": put(key)}

    for number in range(steps):
        key, lease, kind = chance.choice(KEYS), chance.choice(LEASES), chance.random()
        with suppress(grpc.RpcError):  # a lease may be missing, or exist already
            if kind < 0.4:
                api("Put", **put(key))
            elif kind < 0.65:
                api("Txn", success=list(map(step, chance.sample(KEYS, 3))))
            elif kind < 0.75:
                api("DeleteRange", key=key, range_end=chance.choice([b"", b"c", b"\0"]))
            elif kind < 0.95:
                api("LeaseGrant", ID=lease, TTL=chance.randrange(1000, 9000))
            else:
                api("LeaseRevoke", ID=lease)
        if number == steps // 3:
            compacted = api("Put", key=key, value=b"compacted").header.revision
    api("Put", key=b"last")
    api("Compact", revision=compacted, physical=True)
    return compacted


class Etcd:
    """One member of the etcd on PATH, whose data directory outlives its process."""

    def __init__(self, directory: Path, *options: str):
        if shutil.which("etcd") is None or shutil.which("etcdctl") is None:
            pytest.skip("etcd is not installed (Debian: etcd-server, etcd-client)")
        self.directory = directory
        self.address, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.identity = [
            f"--data-dir={directory}",
            f"--initial-advertise-peer-urls=http://{peer}",
            f"--initial-cluster=default=http://{peer}",
        ]
        self.options = [
            f"--listen-client-urls=http://{self.address}",
            f"--advertise-client-urls=http://{self.address}",
            f"--listen-peer-urls=http://{peer}",
            *("--heartbeat-interval=20", "--election-timeout=100", "--bcrypt-cost=4"),
            *options,
        ]

    def restore(self, snapshot, *options):
        program = shutil.which("etcdutl") or "etcdctl"
        subprocess.run(
            [program, "snapshot", "restore", str(snapshot), *self.identity, *options],
            env={**os.environ, "ETCDCTL_API": "3"},
            check=True,
            capture_output=True,
        )
        return self

    @contextmanager
    def running(self, *, crashes=False) -> Iterator[Api]:
        with self.directory.with_suffix(".log").open("a") as log:
            command = ["etcd", *self.identity, *self.options]
            process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            with connected(self.address) as api:
                yield api
            if not crashes:
                process.terminate()
                process.wait(60)
        finally:
            process.kill()
            process.wait()


@contextmanager
def connected(address: str) -> Iterator[Api]:
    options = [("grpc.initial_reconnect_backoff_ms", 100)]
    with grpc.insecure_channel(address, options) as channel:
        until(Api(channel).is_serving, f"{address} serves")
        yield Api(channel)


@contextmanager
def restored_member(source: Path, directory: Path, *options: str) -> Iterator[Api]:
    """Restore `source` as a cluster of one member, and run that."""
    directory.mkdir()
    cluster = LocalCluster(directory, [f"--data-dir={directory}/data", *options])
    cluster.prepare(1)
    node = cluster.nodes[1]
    arguments = ["--id=1", f"--cluster={node.peer_url}", f"--data-dir={directory}/data"]
    assert (
        status(run("snapshot", "restore", source, "--revision-step=0", *arguments)) == 0
    )
    node.start()
    try:
        node.wait_ready()
        with connected(f"127.0.0.1:{node.port}") as api:
            api.url = node.url
            yield api
    finally:
        node.kill()
