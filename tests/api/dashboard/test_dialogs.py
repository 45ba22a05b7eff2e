"""A dialog ends only when that is true of its action, and asks before a costly slip."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.api.dashboard.elements import expect, notification, open_key, see, visit
from tests.api.dashboard.held_requests import hold, take
from tests.support.host import free_ports
from tests.support.processes import LocalCluster


@pytest.fixture
def held(page: Any) -> Iterator[list[Any]]:
    """The page's changes of members, which never reach the cluster."""
    routes = hold(page, "**/_/members")
    yield routes
    for route in routes:
        route.abort()


def add_member(page: Any, calm: LocalCluster, url: str) -> None:
    page.goto(calm.leader().url + "/_/ui/#/top")
    page.get_by_role("link", name="Cluster").click()
    see(page.locator("#headline"), "All 3")
    page.get_by_text("Manage").click()
    page.get_by_role("button", name="Add a member").click()
    page.get_by_label("Peer URL").fill(url)
    page.get_by_role("button", name="Add member 4").click()


def test_a_change_in_flight_cannot_be_cancelled(
    calm: LocalCluster, page: Any, held: list[Any]
) -> None:
    add_member(page, calm, f"http://127.0.0.1:{free_ports(1)[0]}")
    dialog = page.get_by_role("dialog")
    cancel = dialog.get_by_role("button", name="Cancel")
    expect(cancel).to_be_disabled()
    for _ in range(2):
        page.keyboard.press("Escape")
        expect(dialog).to_be_visible()
    page.go_back()
    expect(page.locator("#view-top")).to_be_visible()
    take(page, held).fulfill(
        status=409, json={"detail": "another change is in progress"}
    )
    see(dialog.get_by_role("alert"), "Another change is in progress.")
    expect(dialog.get_by_role("alert")).to_be_focused()
    cancel.click()
    expect(dialog).to_be_hidden()


def test_a_peer_url_with_tls_is_questioned(
    calm: LocalCluster, page: Any, held: list[Any]
) -> None:
    url = f"https://127.0.0.1:{free_ports(1)[0]}"
    add_member(page, calm, url)
    dialog = page.get_by_role("dialog")
    see(dialog.get_by_role("alert"), "no other member uses TLS")
    assert not held
    dialog.get_by_role("button", name="Add member 4 anyway").click()
    take(page, held).fulfill(json={"id": 4, "url": url})
    see(dialog, "Start member 4")


def test_going_back_ends_a_question(calm: LocalCluster, page: Any) -> None:
    node = calm.nodes[1]
    for name in "ab":
        node.put(f"retreat/{name}", b"v")
    visit(page, node, "/retreat/")
    open_key(page, "/retreat/a")
    open_key(page, "/retreat/b")
    dialog, delete = page.get_by_role("dialog"), page.locator("#detail-delete")
    delete.click()
    see(dialog, "/retreat/b")
    page.go_back()
    expect(dialog).to_be_hidden()
    see(page.locator("#detail-title"), "/retreat/a")
    delete.click()
    dialog.get_by_role("button", name="Delete").click()
    see(notification(page), "Deleted /retreat/a")
    assert node.get("retreat/b") == b"v"
