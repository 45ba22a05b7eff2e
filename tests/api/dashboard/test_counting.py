"""The keys page while a member takes longer to count than one request may."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.dashboard.elements import expect, row, see, visit
from tests.support.processes import LocalCluster, ask, until

MAX_COUNT_ATTEMPTS = 40

SLOW_COUNTS = """
{
  const [fetch, timeout] = [window.fetch, AbortSignal.timeout];
  let limit;
  AbortSignal.timeout = (ms) => {
    limit = new AbortController();
    return AbortSignal.any([limit.signal, timeout(ms)]);
  };
  window.__slow = /prefix=%2Fslow%2F&delimiter|count_only/;
  window.__held = new Set();
  window.fetch = (url, options) => {
    if (!window.__slow?.test(url)) return fetch(url, options);
    const own = limit;
    window.__held.add(own);
    return new Promise((_, reject) => options.signal.addEventListener("abort", () => {
      window.__held.delete(own);
      reject(options.signal.reason);
    }));
  };
}
"""
"""Holds the requests that count, in `__held`, and lets a test end their timeouts."""


@pytest.fixture
def keys_url(calm: LocalCluster, page: Any) -> str:
    """The address of the keys page, on which counts below `/slow/` get no response."""
    ask("PUT", f"{calm.nodes[1].url}/slow/key", b"v")
    page.add_init_script(SLOW_COUNTS)
    return calm.nodes[1].url + "/_/ui/#/keys?prefix=%2Fslow%2F"


def await_held(page: Any, count: int) -> None:
    until(lambda: page.evaluate("window.__held.size") == count, "requests are held")


def time_out(page: Any, is_last: bool = False) -> None:
    """Let the held request time out; after the last one, the member responds."""
    await_held(page, 1)
    page.evaluate(
        """(isLast) => {
            if (isLast) window.__slow = null;
            for (const limit of [...window.__held]) limit.abort();
        }""",
        is_last,
    )


def test_a_slow_list_says_so_and_then_shows_the_keys(page: Any, keys_url: str) -> None:
    page.goto(keys_url)
    see(page.locator("#list-counting"), "still counting")
    time_out(page)
    await_held(page, 1)
    expect(page.locator("#list-problem")).to_be_hidden()
    time_out(page, is_last=True)
    expect(row(page, "/slow/key")).to_be_visible()
    expect(page.locator("#list-counting")).to_be_empty()


def test_a_silent_member_is_not_taken_to_count(page: Any, keys_url: str) -> None:
    page.route("**/_/live", lambda route: route.abort())
    page.goto(keys_url)
    time_out(page)
    see(page.locator("#list-problem"), "This member did not respond in time")
    expect(page.locator("#list-counting")).to_be_empty()


def test_the_wait_for_a_count_is_bounded(page: Any, keys_url: str) -> None:
    page.goto(keys_url)
    for _ in range(MAX_COUNT_ATTEMPTS):
        time_out(page)
    see(page.locator("#list-problem"), "has not counted the keys in 10 minutes")
    expect(page.locator("#list-counting")).to_be_empty()


@pytest.mark.parametrize("place", ["#/keys?prefix=%2Fother%2F", "#/cluster"])
def test_leaving_ends_the_wait(page: Any, keys_url: str, place: str) -> None:
    page.goto(keys_url)
    time_out(page)
    await_held(page, 1)
    page.evaluate("(place) => { location.hash = place; }", place)
    expect(page.locator("#list-counting")).to_be_empty()
    await_held(page, 0)


def test_a_search_waits_for_its_count(
    calm: LocalCluster, page: Any, keys_url: str
) -> None:
    visit(page, calm.nodes[1], "/slow/k")
    page.locator("#search-text").fill("key")
    page.locator("#search-text").press("Enter")
    time_out(page)
    see(page.locator("#search"), "still counting")
    time_out(page, is_last=True)
    see(page.locator("#search-found"), "/slow/key")
