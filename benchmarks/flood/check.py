"""
Measures one cell of the flood check, on a new cluster with TLS and accounts.

::

    the load (a Go process)       --+
    sessions (another Go process) --+--> proxy, if any --> three members
    locks (this process)          --+

Rules:

* The members share one CPU, and everything else runs on the others, as in `suite`.
* The bystanders go the same way as the load, and have a role for one prefix.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks import accounts, proxies
from benchmarks.certificates import Certificates
from benchmarks.flood.cells import HOLDERS, Cell, Outcome, Phase
from benchmarks.flood.suite import GRPC_CLIENTS, go_client, output_of, pinned, supervise
from benchmarks.goload import LONGEST_SECONDS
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
        stack.enter_context(_started(cell, cluster, member_cpu))
        addresses = [member.address for member in cluster.members]
        if cell.way != "direct":
            addresses = [stack.enter_context(proxies.proxy_for(cluster, cell.way))]
        common = ["-ca-file", str(ca_file), "-prefix", DATA.prefix]
        common += ["-user", accounts.USER, "-password", accounts.PASSWORD]
        common += ["-ttl", str(TTL_SECONDS)]
        options = [*common, "-bystanders", str(HOLDERS)]
        holders = stack.enter_context(
            go_client(cluster, "sessions", options, addresses)
        )
        lock_errors = None
        if is_kvdb:
            tls = TLS(cacert=ca_file.read_bytes())
            lock_errors = stack.enter_context(_locks(addresses, tls))
        assert holders.running.stdout is not None, "a client without a pipe"
        if not holders.running.stdout.readline():
            output_of(holders)  # raises, with the last line of its log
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
def _started(cell: Cell, cluster: HttpCluster, cpu: int) -> Iterator[None]:
    """Run a cluster on the cell's machines, with keys and accounts."""
    with contextlib.ExitStack() as stack:
        if cell.machines == "distant":
            cluster.relay = stack.enter_context(Relay(cluster.pids))
        elif cell.machines == "syncs":
            if absence := syncs.absence():
                raise Failed(absence)
            cluster.command_prefix = syncs.slow_syncs_prefix(SYNC_SECONDS)
        stack.callback(cluster.stop)
        with pinned([cpu]):
            cluster.start()
        if problem := cluster.run_goload(DATA, 0, over_grpc=True).problem:
            raise Failed(f"filling {cluster.name}: {problem}")
        leader = cluster.leader()
        accounts.enable_accounts(leader.address, leader.tls, DATA.prefix)
        if cluster.relay is not None:
            cluster.relay.slow_down(None, ROUND_TRIP_SECONDS)
        yield
        if cluster.command_prefix:
            for member in cluster.members:
                syncs.require_filtered(member.process)
        if cluster.relay is not None:
            cluster.relay.require_punctual()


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
