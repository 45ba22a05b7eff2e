"""
Keys with a lease: the page shows their expiry, and no write removes it in silence.
"""

from __future__ import annotations

import re
from typing import Any

import pytest

from tests.api.dashboard.browser import stop_clock
from tests.api.dashboard.elements import expect, notification, open_key, row, see, visit
from tests.support.processes import LocalCluster, Process, ask

RENDER_MS, POLL_MS = 150, 2000
"""The page's delays: before it draws changes, and between reads of the time left."""


@pytest.fixture
def node(calm: LocalCluster) -> Process:
    return calm.nodes[1]


def put_leased(node: Process, key: str, value: bytes, ttl: int = 600) -> str:
    """Write a key with a new lease, and return the lease's id."""
    return ask("PUT", f"{node.url}{key}?ttl={ttl}", value).headers["X-Kvdb-Lease"]


def stored(node: Process, key: str) -> tuple[bytes, str | None]:
    """The value of a key, and the id of its lease."""
    reply = ask("GET", node.url + key)
    return reply.body, reply.headers.get("X-Kvdb-Lease")


def save(page: Any, value: str) -> None:
    page.get_by_label("Value", exact=True).fill(value)
    page.locator("#detail-save").click()


def test_saving_and_restoring_keep_the_lease(node: Process, page: Any) -> None:
    key = "/expiring/k"
    lease = put_leased(node, key, b"one")
    visit(page, node, "/expiring/")
    open_key(page, key)
    facts, history = page.locator("#detail-facts"), page.locator("#history li")
    see(facts, re.compile(rf"Lease{lease}Expires in\d+ s \(\d+ min\)"))
    expect(page.get_by_label("Time to live")).to_be_hidden()
    save(page, "two")
    see(history.first, "two")
    assert stored(node, key) == (b"two", lease)
    history.last.get_by_role("button").click()
    see(page.get_by_role("dialog"), "The key keeps its lease")
    page.get_by_role("button", name="Restore").click()
    expect(history).to_have_count(3)
    assert stored(node, key) == (b"one", lease)
    # Overwriting another client's change keeps the lease that this client gave the key.
    page.get_by_label("Value", exact=True).fill("mine")
    theirs = put_leased(node, key, b"theirs")
    page.get_by_role("button", name="Overwrite it with mine").click()
    see(history.first, "mine")
    see(facts, theirs)
    assert stored(node, key) == (b"mine", theirs)


def test_the_time_left_follows_the_member(node: Process, page: Any) -> None:
    lease = put_leased(node, "/left/k", b"v")
    stop_clock(page)
    visit(page, node, "/left/")
    open_key(page, "/left/k")
    etag = ask("GET", node.url + "/left/k").headers["ETag"]
    headers = {"ETag": etag, "X-Kvdb-Lease": lease, "X-Kvdb-Seconds-Left": "41.200"}
    page.route("**/_/kv/left/k", lambda route: route.fulfill(headers=headers))
    page.clock.run_for(POLL_MS)
    see(page.locator("#detail-facts"), f"Lease{lease}Expires in42 s")


def test_undo_attaches_the_key_to_its_lease(node: Process, page: Any) -> None:
    key = "/undone/k"
    lease = put_leased(node, key, b"v")
    stop_clock(page)  # Undo is offered for a limited time
    visit(page, node, "/undone/")

    def delete() -> None:
        open_key(page, key)
        page.locator("#detail-delete").click()
        page.locator("#confirm-yes").click()
        see(notification(page), "Deleted")

    delete()
    page.get_by_role("button", name="Undo", exact=True).click()
    see(notification(page), "with its lease")
    assert stored(node, key) == (b"v", lease)
    delete()
    ask("DELETE", f"{node.url}/_/leases/{lease}")
    page.get_by_role("button", name="Undo", exact=True).click()
    see(notification(page), "not restored: its lease has ended")
    assert node.get(key[1:]) is None


def test_a_new_key_with_a_ttl(node: Process, page: Any) -> None:
    visit(page, node, "/timed/")
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Key", exact=True).fill("/timed/k")
    for wrong in ("0", "1.5", "5m"):
        page.get_by_label("Time to live").fill(wrong)
        save(page, "v")
        see(page.locator("#detail-problem"), "must be a whole number of seconds")
    assert node.get("timed/k") is None
    page.get_by_label("Time to live").fill("600")
    save(page, "v")
    see(page.locator("#detail-facts"), re.compile(r"Expires in\d+ s"))
    _, lease = stored(node, "/timed/k")
    assert b'"ttl": 600' in ask("GET", f"{node.url}/_/leases/{lease}").body


def test_a_key_expires_while_it_is_edited(node: Process, page: Any) -> None:
    key = "/crashed/k"
    put_leased(node, key, b"one")
    stop_clock(page)  # the tree shows a deleted key for a limited time
    visit(page, node, "/crashed/")
    open_key(page, key)
    page.get_by_label("Value", exact=True).fill("mine")
    put_leased(node, key, b"two", ttl=1)
    problem = page.locator("#detail-problem")
    see(problem, "This key has expired")
    page.clock.run_for(RENDER_MS)
    see(page.locator("#last-change"), f"Expired: {key}")
    see(row(page, key), "expired")
    page.locator("#detail-save").click()
    see(problem, "This key has expired. Nothing was written")
    see(page.locator("#history li").first, "expired")
    assert node.get(key[1:]) is None
    page.get_by_role("button", name="Create it without its lease").click()
    see(notification(page), "Saved")
    assert stored(node, key) == (b"mine", None)
    expect(page.locator("#detail-facts")).not_to_contain_text("Lease")


def test_a_save_whose_response_is_lost_is_applied_once(
    node: Process, page: Any
) -> None:
    key = "/lost/k"
    lease = put_leased(node, key, b"one")
    visit(page, node, "/lost/")
    open_key(page, key)
    tokens: list[str] = []

    def lose_first(route: Any) -> None:
        tokens.append(route.request.headers["idempotency-key"])
        if len(tokens) == 1:
            route.fetch()  # it is applied
            route.abort()
        else:
            route.continue_()

    page.route(lambda url: "keep_lease" in url, lose_first)
    save(page, "two")
    problem = page.locator("#detail-problem")
    see(problem, "It may have been applied")
    problem.get_by_role("button", name="Try again").click()
    see(notification(page), "Saved")
    assert tokens[0] == tokens[1]
    assert stored(node, key) == (b"two", lease)
