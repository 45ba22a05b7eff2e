"""Each number on the page is right, or is a gap."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

from kvdb.api.etcd.messages import METHODS
from kvdb.server.metrics.recent_rates import MAX_DELAY_SECONDS, POINT_SECONDS
from tests.api.dashboard.browser import stop_clock
from tests.api.dashboard.elements import expect, see, visit
from tests.api.dashboard.held_requests import hold, take
from tests.api.dashboard.polls import (
    POLL_MS,
    SAMPLE_SECONDS,
    await_rates,
    drawn_writes,
    ending_poll,
    legend,
    open_cluster,
    take_sample,
)
from tests.api.dashboard.reports import TOP
from tests.support.grpc_methods import method
from tests.support.processes import PATIENCE, LocalCluster, until
from tests.support.steady import steady_cluster

GAP = "\u2013"
RANGE, PUT = "etcdserverpb.KV/Range", "etcdserverpb.KV/Put"


@pytest.fixture(scope="module")
def idle(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """A cluster in which no lease of another test expires, which would be a write."""
    with steady_cluster(tmp_path_factory.mktemp("idle")) as cluster:
        yield cluster


def test_a_follower_that_wakes_shows_a_gap(idle: LocalCluster, page: Any) -> None:
    leader, follower = idle.leader(), idle.nodes[3]

    def recorded() -> list[float | None]:
        return list(follower.ask("GET", "/_/rates").json()["writes"])

    before = len(await_rates(follower)["writes"])
    follower.signal(signal.SIGSTOP)
    try:
        # The length of the freeze is the input: it makes one sample late.
        wakes_at = time.monotonic() + POINT_SECONDS + 2 * MAX_DELAY_SECONDS
        for number in range(300):
            assert leader.put(f"frozen/{number}", b"v").status == 204
        time.sleep(max(0, wakes_at - time.monotonic()))
    finally:
        follower.signal(signal.SIGCONT)
    until(lambda: len(recorded()) >= before + 2, "it samples twice", poll_seconds=0.2)
    stop_clock(page)
    page.goto(follower.url + "/_/ui/")
    drawn = until(lambda: drawn_writes(page), "the member's points are drawn")[before:]
    assert None in drawn
    assert not any(drawn[drawn.index(None) :])


def test_each_api_counts_once(idle: LocalCluster, page: Any) -> None:
    node = idle.leader()
    node.put("counted", b"v")
    open_cluster(page, node)
    with grpc.insecure_channel(node.url.removeprefix("http://")) as channel:

        def call(name: str) -> Any:
            request = METHODS[name].request(key=b"/counted")
            return method(channel, name)(request, timeout=PATIENCE)

        key = b'{"key": "L2NvdW50ZWQ="}'
        loads: list[tuple[Callable[[], object], str, str]] = [
            (lambda: call(RANGE), "20", "0"),
            (lambda: node.ask("POST", "/v3/kv/range", key), "20", "0"),
            (lambda: node.ask("GET", "/counted"), "20", "0"),
            (lambda: node.ask("HEAD", "/_/kv/counted"), "20", "0"),
            (lambda: node.ask("GET", "/_/kv?prefix=/counted"), "20", "0"),
            (lambda: call(PUT), "0", "20"),
            (lambda: node.put("counted", b"v"), "0", "20"),
        ]
        for send, reads, writes in loads:
            for _ in range(20 * SAMPLE_SECONDS):
                send()
            take_sample(page)
            expect(legend(page, "Reads")).to_have_text(reads)
            expect(legend(page, "Writes")).to_have_text(writes)


def test_the_hour_is_the_members(calm: LocalCluster, page: Any) -> None:
    writes: list[float] = []

    def respond(route: Any) -> None:
        ages = [POINT_SECONDS * at for at in reversed(range(len(writes)))]
        route.fulfill(json={"age": ages, "writes": writes})

    page.route("**/_/rates", respond)
    page.route("**/metrics", lambda route: route.fulfill(status=403))  # as a proxy may
    open_cluster(page, calm.leader())
    take_sample(page)
    writes += [30, 0, 0] * 6
    page.get_by_text("1 hour").click()
    until(lambda: drawn_writes(page) == writes, "each burst is drawn once")
    writes.append(7)
    for _ in range(int(POINT_SECONDS / SAMPLE_SECONDS)):
        take_sample(page)
    until(lambda: drawn_writes(page) == writes, "the hour follows the member")


def test_a_slow_poll_gives_no_rates(calm: LocalCluster, page: Any) -> None:
    """Its counters are of an unknown time, and the member may have stood still."""
    open_cluster(page, calm.leader())
    take_sample(page)
    expect(legend(page, "Reads")).to_have_text("0")
    held = hold(page, "**/_/status", times=1)
    page.clock.run_for(POLL_MS)
    route = take(page, held)
    page.clock.run_for(3 * POLL_MS)
    with ending_poll(page):
        route.continue_()
    with ending_poll(page):
        page.clock.run_for(POLL_MS)
    see(page.locator("#charts-note"), "too slowly")
    take_sample(page)
    for label in ("Reads", "Writes"):
        expect(legend(page, label)).to_have_text(GAP)


def test_an_empty_top_leads_to_the_other_members(calm: LocalCluster, page: Any) -> None:
    top = {**TOP, "prefixes": []}
    page.route("**/_/top?*", lambda route: route.fulfill(json=top))
    page.goto(calm.nodes[1].url + "/_/ui/#/top")
    card = page.get_by_role("region", name="Busiest prefixes")
    see(card, "This member has had no requests for keys.")
    for number in (2, 3):
        link = card.get_by_role("link", name=f"member {number}")
        expect(link).to_have_attribute("href", calm.nodes[number].url + "/_/ui/#/top")
    top["prefixes"] = TOP["prefixes"]
    expect(link).to_be_hidden()


def test_the_whole_page_knows_of_a_hung_member(calm: LocalCluster, page: Any) -> None:
    """Requests time out, but the stream of the watch stays open."""
    visit(page, calm.leader(), "/hung/")
    expect(legend(page, "Reads")).not_to_have_text(GAP)
    page.route("**/_/status", lambda route: route.abort("timedout"))
    see(page.locator("#pulse"), "No response")
    expect(page.locator("#live")).to_have_text("No response")
    expect(page.locator(".list-card")).not_to_have_css("opacity", "1")
    for output in page.locator(".legend output").all():
        expect(output).to_have_text(GAP)
    page.unroute_all()
    expect(page.locator("#live")).to_have_text("Live")
    expect(page.locator(".list-card")).to_have_css("opacity", "1")


def test_a_search_says_that_it_has_become_old(idle: LocalCluster, page: Any) -> None:
    node = idle.leader()
    node.put("aging/one", b"v")
    visit(page, node, "/aging/")
    page.get_by_label("Text to find").fill("one")
    page.keyboard.press("Enter")
    found = page.locator("#search-found li")
    note = page.get_by_text("these results may be outdated")
    expect(found).to_have_count(1)
    expect(note).to_be_hidden()
    node.put("aging/one-more", b"v")
    expect(note).to_be_visible()
    page.get_by_role("button", name="Search again").click()
    expect(found).to_have_count(2)
    expect(note).to_be_hidden()


def test_the_keys_of_a_lease_are_followed(calm: LocalCluster, page: Any) -> None:
    node = calm.leader()
    lease = node.ask("PUT", "/followed/a?ttl=600", b"").headers["X-Kvdb-Lease"]
    visit(page, node, "/followed/")
    page.get_by_role("heading", name="Leases").click()
    page.get_by_role("button", name=f"Show the keys of {lease}").click()
    keys = page.locator("#leases").get_by_role("link")
    expect(keys).to_have_text(["/followed/a"])
    node.ask("PUT", f"/followed/b?lease={lease}", b"")
    node.ask("DELETE", "/followed/a")
    expect(keys).to_have_text(["/followed/b"])
    page.get_by_role("button", name=f"Hide the keys of {lease}").click()
    expect(keys).to_have_count(0)
    node.ask("DELETE", f"/_/leases/{lease}")
