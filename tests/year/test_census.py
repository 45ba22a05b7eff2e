"""
While the live data stays the same size, nothing in a member or a client grows.

`CENSUS_SEEDS=50` runs that many seeds, and `-k '[17]'` selects one of them.  With `-s`,
a run prints its main counts.
"""

from __future__ import annotations

import gc
import os
import re
from collections import Counter, deque
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any, Final
from urllib.parse import urlsplit

import pytest
from twisted.logger import LogLevel, capturedLogs, eventAsText
from twisted.web.client import HTTPConnectionPool

from kvdb.api.etcd.messages import METHODS
from kvdb.api.rest.endpoints import ENDPOINTS
from kvdb.api.rest.routes import label_of
from kvdb.client import Client
from tests.year import http_work
from tests.year.census import Census, growing, table, take_census
from tests.year.etcd_calls import JSON_PATHS, tcp_agent
from tests.year.etcd_work import LEASE_SECONDS, EtcdOperations
from tests.year.residents import Residents
from tests.year.small_bounds import CONSTANTS, SETTINGS, make_bounds_small
from tests.year.virtual_cluster import VirtualCluster
from tests.year.workload import Lane, Workload

SEEDS: Final = range(1, int(os.environ.get("CENSUS_SEEDS", "2")) + 1)

ROUNDS: Final = 2
"""N is the number of operations in so many rounds through all of them."""

MULTIPLES: Final = (1, 2, 3, 8, 9, 10)
"""The multiples of N after which a census is taken."""

REMOVED_MEMBERS: Final = (
    "records: former member",
    "members: items in MemberTable.removed",
)
"""
The only counts that may grow.  A cluster remembers the id of each member that was
removed, so that this member can never come back with its old log.
"""

CACHED_RECORDS: Final = "members: items in Records."
MOST_CACHED_RECORDS: Final = (
    3 * CONSTANTS["core.store.ranges.block_cache.MAX_HOT_BYTES"] // 112
)
"""
A member caches a block of keys only once it has read it often, which may first happen
late in a run.  So these counts are compared with what fits into the caches of three
members, in which each key takes at least 112 bytes.
"""

TOP_ROWS: Final = ("members: items in Table.rows", "members: objects of Counts")
MOST_TOP_ROWS: Final = 3 * 4 * 2 * 2 * CONSTANTS["api.activity.traffic.MAX_TOP_ROWS"]
"""
A member counts requests for a depth of `top` only once that depth has been asked of it,
which may first happen late in a run.  So these counts are compared with what fits into
three members with four depths, each with two periods of two tables.
"""


class Year:
    """
    A cluster with small bounds, and all of its clients.

    @param is_calm: leaves out what an operator does, and adds the `Residents`.  A new
        leader, a compaction and a change of accounts each end streams or clear some
        state, and so would hide its growth.
    @ivar requests: the method and the path of each request to the HTTP API.
    @ivar round: the number of operations in one round through all of them.
    """

    def __init__(self, seed: int, *, is_calm: bool) -> None:
        self.cluster = VirtualCluster(seed, SETTINGS)
        self.requests: set[tuple[str, str]] = set()
        self.etcd = EtcdOperations()
        self.residents = Residents()
        reactor = self.cluster.new_reactor("10.1.0.1")
        self._agent = tcp_agent(reactor, HTTPConnectionPool(reactor))
        operations = [*http_work.OPERATIONS, *self.etcd.operations()]
        if is_calm:
            operations = [one for one in operations if not one.runs_alone]
            operations += self.residents.operations()
        self.round = sum(one.weight for one in operations)
        self.workload = Workload(
            reactor,
            self.cluster.endpoints,
            operations,
            seed=seed,
            agent=self,
            lanes=3,
            large_bytes=2048,
            spare_peer_urls=["http://10.0.0.1:2", "http://10.0.0.1:3"],
        )
        if is_calm:
            self.cluster.run(self.residents.start(self.workload.lanes[0]))

    def request(self, method: bytes, uri: bytes, *more: Any, **named: Any) -> Any:
        """Act as the workload's agent, and note the request."""
        self.requests.add((method.decode(), urlsplit(uri.decode()).path))
        return self._agent.request(method, uri, *more, **named)

    def run(self, rounds: int) -> None:
        """Run further rounds of operations, none of which may fail."""
        self.cluster.run(self.workload.run(rounds * self.round))
        assert not self.workload.errors

    def census(self) -> Census:
        """Wait until the forgotten leases have expired, and take a census."""
        gc.collect()  # a forgotten watch ends only after it has been collected
        self.cluster.wait(LEASE_SECONDS + 5)
        clients = [lane.client for lane in self.workload.lanes]
        return take_census(self.cluster, [*clients, *self.residents.held])

    def close(self) -> None:
        """Close all clients."""
        self.etcd.close()
        self.cluster.run(self.residents.close())
        self.cluster.run(self.workload.close())


@pytest.fixture(autouse=True)
def small_and_without_errors(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    make_bounds_small(monkeypatch)
    # With one key in each group, the live data has its final size after a few rounds.
    usual_key = Lane.key
    monkeypatch.setattr(Lane, "key", lambda lane, group, _=0: usual_key(lane, group, 1))
    monkeypatch.setattr("tests.year.etcd_work.KEYS", 2)
    with capturedLogs() as events:
        yield
    errors = [one for one in events if one["log_level"] >= LogLevel.error]
    assert not [eventAsText(one) for one in errors]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_grows_while_the_live_data_stays_the_same(seed: int) -> None:
    """
    Memory, disk space, records, timers and the series of the metrics level off under
    steady use of both APIs, also if clients fail, retry, disconnect and forget things.
    Only the ids of removed members are kept for ever.
    """
    year = Year(seed, is_calm=seed % 2 == 0)
    censuses = []
    for multiple in range(1, MULTIPLES[-1] + 1):
        year.run(ROUNDS)
        if multiple in MULTIPLES:
            censuses.append(year.census())
    year.close()

    heading = f"N = {ROUNDS * year.round} operations; counts after {MULTIPLES} times N:"
    main = re.compile(r"(records|disk|backup): |\w+: (\w+|open views|all .*)$")
    shown = [one for one in sorted(censuses[-1]) if main.match(one)]
    print(f"\n{heading}\n{table(censuses, shown)}")
    bounds = {CACHED_RECORDS: MOST_CACHED_RECORDS, TOP_ROWS: MOST_TOP_ROWS}
    grown = [
        name
        for name in growing(censuses)
        if name not in REMOVED_MEMBERS
        and not any(
            name.startswith(start) and censuses[-1][name] <= most
            for start, most in bounds.items()
        )
    ]
    assert not grown, f"{heading}\n{table(censuses, grown)}"


def _endpoint_of(method: str, path: str) -> str:
    """The row of `ENDPOINTS` that serves a request, as its method and path."""
    label = label_of(path.encode())
    # `/KEY` matches every path, so it comes last.
    for row in sorted(ENDPOINTS, key=lambda row: row.path == "/KEY"):
        number = r"\d+" if row.path == "/ID" else ".+"
        pattern = re.sub("KEY|FILE|CALL", ".+", row.path).replace("ID", number)
        if (row.method, row.label) == (method, label) and re.fullmatch(pattern, path):
            return f"{row.method} {row.path}"
    return ""


@pytest.mark.slow
def test_the_workload_uses_every_operation(monkeypatch: pytest.MonkeyPatch) -> None:
    called = set()

    def noting(method: Callable[..., Any], name: str) -> Callable[..., Any]:
        @wraps(method)
        def call(*arguments: Any, **named: Any) -> Any:
            called.add(name)
            return method(*arguments, **named)

        return call

    public = {
        name
        for name in dir(Client)
        if not name.startswith("_") and callable(getattr(Client, name))
    }
    for name in public:
        monkeypatch.setattr(Client, name, noting(getattr(Client, name), name))
    wanted = {
        *public,
        *(f"grpc {name}" for name in METHODS),
        *(f"json {name}" for name in JSON_PATHS),
        *(f"{row.method} {row.path}" for row in ENDPOINTS),
    }
    wanted.remove("POST /KEY")  # it only refuses; with a member's id, it is `POST /ID`
    year = Year(1, is_calm=False)
    # Some calls depend on the state, such as that of a compaction.
    for _ in range(MULTIPLES[-1] * ROUNDS):
        year.run(1)
        wanted -= called | year.etcd.used | {_endpoint_of(*r) for r in year.requests}
        if not wanted:
            break
    year.close()
    assert not wanted


@pytest.mark.slow
def test_a_container_is_found_wherever_a_member_keeps_it() -> None:
    cluster = VirtualCluster(1, SETTINGS)
    machine: Any = cluster.machines[0]
    in_attribute: dict[str, deque[int]] = {"nested": deque()}
    in_closure: set[int] = set()
    machine.service.novelty = in_attribute
    machine.reactor.callLater(1000, lambda: in_closure)
    censuses = [take_census(cluster, [])] * 3
    for first in (0, 20):
        for number in range(first, first + 20):
            in_attribute["nested"].append(number)
            in_closure.add(number)
            machine.reactor.callLater(1000, print)
            machine.memory.current.open_view()
        censuses += [take_census(cluster, [])] * 2
    grown = growing(censuses)
    for part in ("Kvdb.novelty[]", ".in_closure", "members: timers", "open views"):
        assert any(name.endswith(part) for name in grown), (part, grown)


def test_only_a_lasting_rise_counts_as_growth() -> None:
    counts = {
        "leak": (2, 4, 6, 16, 18, 20),
        "sawtooth": (10, 90, 40, 20, 60, 100),
        "filled": (30, 50, 70, 100, 100, 100),
    }
    censuses = [Counter({name: counts[name][n] for name in counts}) for n in range(6)]
    assert growing(censuses) == ["leak"]
