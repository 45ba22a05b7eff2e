"""Metrics of simulated and real nodes."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.rest.routes import label_of
from kvdb.core.database import NodeStatus
from kvdb.core.node.writes.write_window import COMMAND_WORK, WriteWindow
from kvdb.core.store.commands import Delete, Put
from kvdb.core.telemetry.histogram import BOUNDS, Histogram, quantile
from kvdb.server.metrics.exposition import Metrics
from kvdb.server.metrics.table import METRICS
from scripts.reference.metrics import name_of
from tests.server.metrics.scraping import samples
from tests.server.nodes import Nodes, with_nodes
from tests.support.local_database import Server
from tests.support.processes import ask, local_cluster, until


class DurationsTests(SynchronousTestCase):
    """Histograms."""

    def test_buckets(self) -> None:
        durations = Histogram()
        for seconds in (0.0, BOUNDS[0], BOUNDS[0] * 1.01, BOUNDS[-1], BOUNDS[-1] * 2):
            durations.observe(seconds)
        self.assertEqual(durations.counts[:2], [2, 1])
        self.assertEqual(durations.counts[-2:], [1, 1])
        self.assertAlmostEqual(durations.total, BOUNDS[0] * 2.01 + BOUNDS[-1] * 3)

    def test_quantiles(self) -> None:
        empty = [0] * (len(BOUNDS) + 1)
        self.assertIsNone(quantile(empty, 0.5))
        some = [0, 10, 10, *empty[3:]]
        self.assertAlmostEqual(quantile(some, 0.5) or 0, BOUNDS[1])
        self.assertAlmostEqual(quantile(some, 0.25) or 0, 1.5 * BOUNDS[0])
        self.assertEqual(quantile([*empty[1:], 3], 0.99), BOUNDS[-1])


class CountingTests(SynchronousTestCase):
    """The counters of a server's requests."""

    def test_requests_by_route_method_and_status(self) -> None:
        server = Server()
        talk = server.connect()
        site = talk.protocol.factory
        for line in (
            b"PUT /a HTTP/1.1\r\nContent-Length: 1",
            b"GET /a HTTP/1.1",
            b"GET /none HTTP/1.1",
            b"GET /a?consistency=stale HTTP/1.1",
            b"GET /_/kv/a HTTP/1.1",
            b"DELETE /a HTTP/1.1",
            b"BREW /a HTTP/1.1",
            b"GET /_/kv?limit=1 HTTP/1.1",
            b"DELETE /_/members/x HTTP/1.1",
            b"GET /_/bogus HTTP/1.1",
        ):
            talk.say(line + b"\r\nHost: h\r\n\r\n" + b"v" * line.startswith(b"PUT"))
        self.assertEqual(
            dict(site.counted()),
            {
                ("key", "PUT", 204): 1,
                ("key", "GET", 200): 3,
                ("key", "GET", 404): 1,
                ("key", "DELETE", 204): 1,
                ("key", "other", 405): 1,
                ("list", "GET", 200): 1,
                ("members", "DELETE", 400): 1,
                ("none", "GET", 404): 1,
            },
        )

    def test_the_number_of_route_labels_is_bounded(self) -> None:
        for uri, route in (
            (b"/a", "key"),
            (b"/_/kv/x", "key"),
            (b"/_/kv", "list"),
            (b"/_/watch?since=1", "watch"),
            (b"/_/members/17", "members"),
            (b"/health", "health"),
            (b"/_/%41", "none"),
            (b"/v3/kv/range", "etcd"),
            (b"*", "none"),
            (b"\xff", "none"),
        ):
            self.assertEqual(label_of(uri), route)

    def test_plain_requests_are_sampled(self) -> None:
        server = Server()
        server.clock.advance(1)
        talk = server.connect()
        server.database.write(Put(b"/a", b"v"))
        for _ in range(130):
            talk.say(b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n")
        server.database.write(Delete(b"/a"))
        took = dict(talk.protocol.factory.durations())["key, plain"]
        self.assertEqual(sum(took.counts), 2)


@with_nodes(1)
async def test_a_scrape_touches_no_disk(nodes: Nodes) -> None:
    member = nodes.running[1]
    metrics = Metrics(
        member.node_service.node, member.node_service.peers, tuple, True, None
    )
    metrics.add_site(member.http.site)
    callers = []

    def noted(call, *arguments, **more):
        callers.append(threading.current_thread())
        return call(*arguments, **more)

    space, stat = partial(noted, os.statvfs), partial(noted, os.stat)
    with patch.multiple(os, statvfs=space, stat=stat):
        found = samples(metrics.exposition("")[0])
    assert found["kvdb_disk_free_bytes{}"] > 0
    # The member's own threads may look at the disk meanwhile.
    assert threading.current_thread() not in callers


@with_nodes(3)
async def test_nodes_of_one_process_have_separate_counters(nodes: Nodes) -> None:
    """Each has its own registry; removed members have no metrics."""

    async def scraped(number: int) -> dict[str, float]:
        status, body, _ = await nodes.ask("GET", number, "/metrics")
        assert status == 200
        return samples(body)

    def peers(found: dict[str, float], name: str) -> set[str]:
        return {sample for sample in found if sample.startswith(name + "{")}

    written = "kvdb_http_requests_total{method=PUT,route=key,status=204}"
    for number in (1, 2):
        for _ in range(number):
            assert (await nodes.ask("PUT", number, "/k", b"v"))[0] == 204
    found = {number: await scraped(number) for number in (1, 2, 3)}
    assert [found[number].get(written) for number in (1, 2, 3)] == [1, 2, None]
    assert sum(each["kvdb_server_is_leader{}"] for each in found.values()) == 1
    for number, each in found.items():
        others = {f"{{peer={n}}}" for n in (1, 2, 3) if n != number}
        for what in ("connected", "sent_bytes_total", "round_trip_time_seconds"):
            name = f"kvdb_network_peer_{what}"
            assert peers(each, name) == {name + other for other in others}
    assert (await nodes.ask("DELETE", 1, "/3"))[0] == 204
    await nodes.until(lambda: nodes.loops[3].stops)
    name = "kvdb_network_peer_connected"
    for number, other in ((1, 2), (2, 1)):
        status = nodes.running[number].status
        await nodes.until(partial(gone, status, 3))
        assert peers(await scraped(number), name) == {f"{name}{{peer={other}}}"}


@with_nodes(1)
async def test_a_write_fills_the_window_until_it_is_applied(nodes: Nodes) -> None:
    name = "kvdb_server_write_window_used_bytes"
    [row] = [row for row in METRICS if row.name == name]
    node = nodes.running[1].node_service.node
    note_done, seen = WriteWindow.note_done, []

    def read_first(window, mark):
        seen.append(row.read(SimpleNamespace(node=node)))
        note_done(window, mark)

    with patch.object(WriteWindow, "note_done", read_first):
        assert (await nodes.ask("PUT", 1, "/k", b"v" * 50_000))[0] == 204
    assert 0 < max(seen) - 50_000 - COMMAND_WORK < 100
    found = samples((await nodes.ask("GET", 1, "/metrics"))[1])
    assert found[name + "{}"] == 0 < found["kvdb_server_write_window_bytes{}"]


def gone(status: Callable[[], NodeStatus], member: int) -> bool:
    """Whether a node no longer knows a member."""
    return member not in {one.id for one in status().members}


def scrape(url: str) -> dict[str, float]:
    """Scrape a node; return the samples by name and labels."""
    answer = ask("GET", url + "/metrics", headers={"Accept": "text/plain"})
    assert answer.status == 200
    assert answer.headers["Content-Type"].startswith("text/plain")
    return samples(answer.body)


@pytest.mark.slow
def test_a_real_cluster_is_scraped(tmp_path: Path) -> None:
    with local_cluster(tmp_path, 3) as cluster:
        leader = cluster.leader()
        for number in range(20):
            assert leader.put(f"k{number}", b"v").status == 204
        assert leader.get("k1") == b"v"
        others = [n for n in cluster.nodes.values() if n is not leader]
        peers = [str(n.number) for n in others]
        lags = [f"kvdb_raft_peer_lag{{peer={peer}}}" for peer in peers]

        def settled():
            # The members of a new cluster append entries of their own at any moment.
            now = scrape(leader.url)
            unapplied = now["kvdb_raft_last_index{}"] - now["kvdb_raft_applied_index{}"]
            return not unapplied and not any(now[lag] for lag in lags) and now

        found = until(settled, "all entries replicated and applied")
        assert found["kvdb_server_is_leader{}"] == 1
        assert found["kvdb_server_has_leader{}"] == 1
        assert found["kvdb_store_revision{}"] == 21
        assert found["kvdb_commit_duration_seconds_count{}"] >= 10
        assert found["kvdb_disk_wal_fsync_duration_seconds_count{}"] >= 10
        assert found["kvdb_disk_wal_fsync_duration_seconds_sum{}"] > 0
        assert found["kvdb_http_requests_total{method=PUT,route=key,status=204}"] == 20
        for peer in peers:
            assert found[f"kvdb_network_peer_connected{{peer={peer}}}"] == 1
            assert found[f"kvdb_network_peer_sent_bytes_total{{peer={peer}}}"] > 0
            assert found[f"kvdb_network_peer_received_bytes_total{{peer={peer}}}"] > 0
            trip = found[f"kvdb_network_peer_round_trip_time_seconds{{peer={peer}}}"]
            assert 0 < trip < 1
        assert found["kvdb_raft_applied_index{}"] > 20
        assert found["kvdb_server_proposals_failed_total{reason=busy}"] == 0
        assert found["process_resident_memory_bytes{}"] > 1e6
        # The reference is generated from this table, so no metric may bypass it.
        exposed = ask("GET", leader.url + "/metrics").body.decode()
        names = set(re.findall(r"^# TYPE (kvdb_\w+)", exposed, re.M))
        documented = {name_of(row) for row in METRICS if row.name.startswith("kvdb_")}
        assert {name for name in names if not name.endswith("_created")} == documented
        follower = scrape(others[0].url)
        assert follower["kvdb_server_is_leader{}"] == 0
        assert not [name for name in follower if name.startswith("kvdb_raft_peer")]
        again = ask("GET", leader.url + "/metrics?x=1")
        assert again.status == 400
        assert ask("POST", leader.url + "/metrics").status == 405
        assert ask("PUT", leader.url + "/metrics", b"v").status == 409
        opened = ask(
            "GET",
            leader.url + "/metrics",
            headers={"Accept": "application/openmetrics-text"},
        )
        assert opened.body.rstrip().endswith(b"# EOF")
