"""The page of the busiest prefixes and clients, and the slowest watchers."""

from __future__ import annotations

from typing import Any

from tests.api.dashboard.browser import stop_clock
from tests.api.dashboard.elements import expect, see
from tests.api.dashboard.reports import MARKUP, TOP
from tests.support.processes import LocalCluster, until

POLL_MS = 2000


def test_requests_to_a_member(calm: LocalCluster, page: Any) -> None:
    node = calm.nodes[1]
    page.goto(node.url + "/_/ui/#/top")

    def is_listed(prefix: str) -> bool:
        node.put("busy/in/key", b"v")
        return bool(page.get_by_role("link", name=prefix, exact=True).count())

    until(lambda: is_listed("/busy/"), "the prefix is listed")
    see(page.locator("#top-clients"), "anonymous 127.0.0.1")
    page.get_by_label("Prefix depth").select_option("2")
    until(lambda: is_listed("/busy/in/"), "the longer prefix is listed")


def test_rates_and_names(calm: LocalCluster, page: Any) -> None:
    page.route("**/_/top?*", lambda route: route.fulfill(json=TOP))
    page.goto(calm.nodes[1].url + "/_/ui/#/top")
    prefixes = page.locator("#top-prefixes tr")
    cells = [f"/{MARKUP}/", "123,456", "30", "977 KiB"]
    expect(prefixes.first.locator("th, td")).to_have_text(cells)
    see(prefixes.nth(2), r"/\xff/")
    see(page.locator("#top-clients tr").first, MARKUP)
    see(page.locator("#top-clients tr").last, "anonymous 10.0.0.8")
    watched = ["/a to /b", "/c to the end", MARKUP]
    expect(page.locator("#top-watchers td.mono")).to_contain_text(watched)
    see(page.locator("#top-watchers tr").first, "1,234,567not reading")
    see(page.locator("#top-note"), "lower bounds. You see only")
    expect(page.locator("#view-top img")).to_have_count(0)
    prefixes.first.get_by_role("link").click()
    expect(page.get_by_role("textbox", name="Prefix")).to_have_value(f"/{MARKUP}/")


def test_updates_keep_the_focus_and_can_be_paused(
    calm: LocalCluster, page: Any
) -> None:
    top = dict(TOP)
    stop_clock(page)
    page.route("**/_/top?*", lambda route: route.fulfill(json=top))
    page.goto(calm.nodes[1].url + "/_/ui/#/top")
    link, note = page.get_by_role("link", name="no prefix"), page.locator("#top-note")
    link.focus()
    top["seconds"] = 12
    page.clock.run_for(POLL_MS)
    see(note, "last 12 s")
    expect(link).to_be_focused()
    page.get_by_role("button", name="Pause").click()
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    page.clock.run_for(3 * POLL_MS)
    top["seconds"] = 18
    page.get_by_role("button", name="Resume").click()
    see(note, "last 18 s")
    assert len([url for url in asked if "/_/top" in url]) == 1
