"""
Measures one cell of the flood check, on a new cluster with TLS and accounts.

::

    the load (a Go process)       --+
    sessions (another Go process) --+--> proxy, if any --> three members
    locks (this process)          --+

A cell has these steps.  Its requests have a timeout of 10 s, and are not retried.

1. The bystanders, six sessions of etcd's Go client and six Python locks, take leases of
   10 s.  The Python client is that of the checkout, also with `--installation`.
2. A closed loop doubles its callers, and the best number measures the capacity.
3. An open loop offers half the capacity for 5 s, of which nothing may fail.
4. It offers `--factor` times the capacity for `--seconds`, and abandons its requests.
   If the cluster serves nearly all of that, the cell is repeated with twice the load.
5. Probes send puts and gets until three seconds in a row are normal: all probes succeed
   within twice their longest time on the idle cluster, plus 0.3 s.

The check needs two CPUs, Go with etcd's client, nginx with its module `stream`,
HAProxy, strace, and a `ulimit -Hn` of 16,384.  A failed cell leaves its logs in
`--logs`.

Rules:

* The members share one CPU, and everything else runs on the others, as in `suite`.
* The bystanders go the same way as the load, and have a role for one prefix.
"""

from __future__ import annotations

import contextlib
import json
import os
import resource
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks import accounts, proxies
from benchmarks.certificates import Certificates
from benchmarks.flood.cells import HOLDERS, Cell, Outcome, Phase
from benchmarks.flood.suite import (
    GRPC_CLIENTS,
    await_ready,
    go_client,
    output_of,
    pinned,
    supervise,
)
from benchmarks.goload import LONGEST_SECONDS, Goload
from benchmarks.load import Kind, Load
from benchmarks.process import Failed
from benchmarks.slow import syncs
from benchmarks.slow.links import Relay
from benchmarks.systems.base import HttpCluster
from benchmarks.systems.kvdb import Kvdb
from kvdb.client import TLS, ClientError, LeaseLost
from kvdb.client.sync import Client

TTL_SECONDS: Final = 10
SYNC_SECONDS: Final = 0.2
ROUND_TRIP_SECONDS: Final = 0.1
CAPACITY_SECONDS: Final = 3

DATA: Final = Load(Kind.FILL, 1, value_bytes=100, keys=2000, prefix="/app/")
"""The keys of the loads.  The role of all clients covers only their prefix."""

BEHIND_TEXT: Final = "this member does not keep up"
"""What a member logs when it begins to count as behind."""

MIN_OPEN_FILES: Final = 16_384
"""File descriptors that a proxy needs for both sides of the load's connections."""


def prepare_machine(kind: type[HttpCluster], goload: Goload) -> str | None:
    """Raise the limit of open files and build the client; return any obstacle."""
    if len(os.sched_getaffinity(0)) < 2:
        return "the members and the load need a CPU each"
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < MIN_OPEN_FILES:
        return f"raise `ulimit -Hn` to {MIN_OPEN_FILES}"
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return kind.server_absence() or goload.grpc_problem


def say(text: str) -> None:
    """Print a line at once, also into a pipe."""
    print(text, flush=True)  # noqa: T201


def measure(
    cell: Cell, cluster: HttpCluster, factor: float, seconds: int, running_share: float
) -> Outcome:
    """
    Start `cluster`, flood it for `seconds` at `factor` times its capacity, and stop it.

    @param running_share: the share of the time for which the members run.
    @raise Failed: a member, the proxy or a client has failed.
    """
    is_kvdb = isinstance(cluster, Kvdb)
    member_cpu, *other_cpus = sorted(os.sched_getaffinity(0))
    cluster.certificates = Certificates.create(cluster.directory / "tls")
    cluster.has_probe_ports = cell.way != "direct"
    ca_file = cluster.certificates.ca_file
    with contextlib.ExitStack() as stack:
        stack.enter_context(pinned(other_cpus))
        stack.enter_context(started(cluster, cell.machines, member_cpu, DATA))
        addresses = [member.address for member in cluster.members]
        if cell.way != "direct":
            addresses = [stack.enter_context(proxies.proxy_for(cluster, cell.way))]
        common = login_options(cluster.certificates, DATA.prefix)
        common += ["-ttl", str(TTL_SECONDS)]
        options = [*common, "-bystanders", str(HOLDERS)]
        holders = stack.enter_context(
            go_client(cluster, "sessions", options, addresses)
        )
        lock_errors = None
        if is_kvdb:
            tls = TLS(cacert=ca_file.read_bytes())
            lock_errors = stack.enter_context(_locks(addresses, tls))
        await_ready(holders)
        options = [*common, "-flood", str(factor), "-seconds", str(seconds)]
        options += _load_options(cell, is_kvdb)
        load = stack.enter_context(go_client(cluster, "flood", options, addresses))
        supervise(cluster, load, seconds + LONGEST_SECONDS, running_share)
        report = json.loads(output_of(load))
        sessions_lost = int(output_of(holders))
    logs = "".join(member.process.log.read_text() for member in cluster.members)
    downs = None
    if cell.way != "direct":
        downs = proxies.count_downs((cluster.directory / proxies.LOG_NAME).read_text())
    return Outcome(
        **report | {name: Phase(**report[name]) for name in ("half", "flood")},
        sessions_lost=sessions_lost,
        lock_errors=lock_errors,
        behind=logs.count(BEHIND_TEXT) if is_kvdb else None,
        proxy_downs=downs,
    )


@contextlib.contextmanager
def started(
    cluster: HttpCluster, machines: str, cpu: int, *data: Load
) -> Iterator[None]:
    """Run a cluster on a cell's `machines`, with `data` and a role for its keys."""
    with contextlib.ExitStack() as stack:
        if machines == "distant":
            cluster.relay = stack.enter_context(Relay(cluster.pids))
        elif machines == "syncs":
            if absence := syncs.absence():
                raise Failed(absence)
            cluster.command_prefix = syncs.slow_syncs_prefix(SYNC_SECONDS)
        stack.callback(cluster.stop)
        with pinned([cpu]):
            cluster.start()
        for keys in data:
            if problem := cluster.run_goload(keys, 0, over_grpc=True).problem:
                raise Failed(f"filling {cluster.name}: {problem}")
        leader = cluster.leader()
        prefixes = [keys.prefix for keys in data]
        accounts.enable_accounts(leader.address, leader.tls, *prefixes)
        if cluster.relay is not None:
            cluster.relay.slow_down(None, ROUND_TRIP_SECONDS)
        yield
        if cluster.command_prefix:
            for member in cluster.members:
                syncs.require_filtered(member.process)
        if cluster.relay is not None:
            cluster.relay.require_punctual()


def login_options(certificates: Certificates, prefix: str) -> list[str]:
    """The Go client's options for the keys with `prefix` in a cluster of `started`."""
    return [
        *("-ca-file", str(certificates.ca_file), "-prefix", prefix),
        *("-user", accounts.USER, "-password", accounts.PASSWORD),
    ]


def _load_options(cell: Cell, is_kvdb: bool) -> list[str]:
    if cell.load in ("ranges", "revocations"):
        callers = 64
    elif cell.machines == "fast" or (cell.load, cell.machines) == ("gets", "syncs"):
        callers = 256
    else:
        callers = 2048  # fewer would measure the latency instead of the capacity
    transport = "gateway" if cell.api == "http" and not is_kvdb else cell.api
    return [
        *("-flood-load", cell.load, "-transport", transport),
        *("-callers", str(callers), "-connections", str(GRPC_CLIENTS)),
        *("-keys", str(DATA.keys), "-value-bytes", str(DATA.value_bytes)),
        *("-capacity-seconds", str(CAPACITY_SECONDS)),
    ]


@contextlib.contextmanager
def _locks(addresses: list[str], tls: TLS) -> Iterator[list[str]]:
    """
    Hold locks, each with its own client.  At the end, the yielded list gets an error
    for each lock that was lost.

    @raise Failed: a lock could not be acquired.
    """
    urls = [f"https://{address}" for address in addresses]
    errors: list[str] = []
    with contextlib.ExitStack() as stack:
        locks = []
        for number in range(HOLDERS):
            client = stack.enter_context(Client(urls, tls=tls, token=accounts.TOKEN))
            lock = client.lock(f"{DATA.prefix}locks/{number}", ttl=TTL_SECONDS)
            try:
                lock.acquire()
            except ClientError as error:
                raise Failed(f"a lock before the load: {error}") from error
            locks.append(lock)
        try:
            yield errors
        finally:
            # A cluster that is still busy would make each release wait in turn.
            with ThreadPoolExecutor(HOLDERS) as pool:
                releases = [pool.submit(lock.release) for lock in locks]
        raised = [release.exception() for release in releases]
        errors += [str(one) for one in raised if isinstance(one, LeaseLost)]
