"""The editor does what its user meant, and each refusal is seen."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.api.dashboard.browser import DESKTOP, PHONE
from tests.api.dashboard.elements import (
    answer,
    expect,
    notification,
    open_key,
    see,
    visit,
)
from tests.api.dashboard.held_requests import hold, take
from tests.support.processes import LocalCluster, Process


@pytest.fixture
def node(calm: LocalCluster) -> Process:
    return calm.nodes[1]


def click(page: Any, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def see_refusal(page: Any, text: str) -> None:
    problem = page.locator("#detail-problem")
    see(problem, text)
    expect(problem).to_be_focused()
    expect(problem.locator("strong")).to_be_in_viewport(ratio=1)


def cut_next_response(page: Any, path: str) -> None:
    """Let the member apply the next write of a key, and lose its response."""
    is_cut = False

    def cut(route: Any) -> None:
        nonlocal is_cut
        if is_cut or route.request.method in ("GET", "HEAD"):
            route.continue_()
        else:
            is_cut = True
            route.fetch()
            route.abort()

    page.route(lambda url: f"/_/kv/{path}" in url, cut)


@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_a_refusal_is_in_view(node: Process, page: Any, size: dict[str, int]) -> None:
    text = json.dumps({f"line {n}": n for n in range(38)}, indent=2)
    node.put("tall/k", text.encode())
    page.set_viewport_size({**size, "height": 500})
    visit(page, node, "/tall/")
    open_key(page, "/tall/k")
    value = page.locator("#detail-value")
    value.fill(text[:-1])
    click(page, "Save")
    see_refusal(page, "This is not valid JSON any more")
    value.fill(text.replace("37", "73"))
    node.put("tall/k", b"theirs")
    see(page.locator("#detail-problem"), "Another client has changed")
    expect(value).to_be_focused()  # only a refusal interrupts the typing
    click(page, "Save")
    see_refusal(page, "Another client has changed")
    page.route("**/_/kv/tall/k?*", lambda route: route.abort())
    click(page, "Save")
    see_refusal(page, "may have been applied")


def test_a_refusal_reaches_another_view(node: Process, page: Any) -> None:
    node.put("elsewhere/k", b"v")
    visit(page, node, "/elsewhere/")
    open_key(page, "/elsewhere/k")
    held = hold(page, "**/_/kv/elsewhere/k?*")
    page.locator("#detail-value").fill("mine")
    click(page, "Save")
    page.get_by_role("link", name="Cluster").click()
    expect(page.locator("#view-cluster")).to_be_visible()
    take(page, held).fulfill(status=413, json={"detail": "the value is too large"})
    see(notification(page), "/elsewhere/k: The value is too large.")


def test_save_can_be_reached_beside_a_long_list(node: Process, page: Any) -> None:
    puts = [{"put": f"/beside/{n:02}", "value": "line\n" * 40} for n in range(50)]
    node.ask("POST", "/_/txn", json.dumps({"then": puts}).encode())
    page.set_viewport_size({**DESKTOP, "height": 500})
    visit(page, node, "/beside/")
    open_key(page, "/beside/12")
    page.evaluate("scrollTo(0, 400)")
    page.locator("#detail-title").hover()
    page.mouse.wheel(0, 200)
    expect(page.locator("#detail-save")).to_be_in_viewport(ratio=1)


def test_a_typed_slash_replaces_the_proposal(node: Process, page: Any) -> None:
    for key in ("one", "other"):  # the only prefix would be opened, and proposed
        node.put(key, b"v")
    visit(page, node, "/")
    name = page.get_by_label("Key", exact=True)
    click(page, "New key")
    page.keyboard.insert_text("/pasted")
    expect(name).to_have_value("/pasted")
    name.fill("/")
    page.keyboard.type("/config/shop/db")
    click(page, "Create")
    see(notification(page), "Saved /config/shop/db")
    assert node.get("config/shop/db") == b""


def test_a_doubtful_name_is_questioned(node: Process, page: Any) -> None:
    visit(page, node, "/slip/")
    click(page, "New key")
    click(page, "Create")
    see_refusal(page, "The name is only the proposed prefix. Nothing was written.")
    page.get_by_label("Key", exact=True).fill("/slip//k")
    click(page, "Create")
    see_refusal(page, "The name has two slashes in a row.")
    assert node.ask("GET", "/_/kv?prefix=/slip/").json()["keys"] == []
    click(page, "Create anyway")
    see(notification(page), "Saved /slip//k")


def test_only_an_edit_of_an_object_or_array_is_guarded(
    node: Process, page: Any
) -> None:
    node.put("guard/timeout", b"30")
    for value in (b"auto", b"[8]"):
        node.put("guard/workers", value)
    visit(page, node, "/guard/")
    open_key(page, "/guard/timeout")
    page.locator("#detail-value").fill("30s")
    click(page, "Save")
    see(notification(page), "Saved /guard/timeout")
    open_key(page, "/guard/workers")
    see(page.locator("#history"), "current")
    page.locator("#history").get_by_role("button", name="Show revision").click()
    click(page, "Restore")
    see(notification(page), "Saved /guard/workers")
    assert (node.get("guard/timeout"), node.get("guard/workers")) == (b"30s", b"auto")


def test_the_order_by_creation_explains_a_lock(node: Process, page: Any) -> None:
    for name in "cba":
        node.put(f"line/{name}", b"")
    visit(page, node, "/line/")
    page.get_by_label("Order").select_option("creation")
    expect(page.locator("#keys .name")).to_have_text(["c", "b", "a"])
    see(page.locator("#order-note"), "A lock's oldest key holds it")


def test_a_save_without_a_response_may_be_the_conflict(
    node: Process, page: Any
) -> None:
    node.put("unanswered/k", b"old")
    visit(page, node, "/unanswered/")
    open_key(page, "/unanswered/k")
    value, problem = page.locator("#detail-value"), page.locator("#detail-problem")
    cut_next_response(page, "unanswered/k")
    value.fill("first")
    click(page, "Save")
    see(problem, "Try again")
    click(page, "Close")
    see(page.get_by_role("dialog"), "Your earlier save may have been applied.")
    answer(page, "Cancel")
    value.fill("second")
    click(page, "Save")
    see(problem, "Your earlier save may have been applied.")
    expect(problem).not_to_contain_text("Another client")
    click(page, "Overwrite it with mine")
    see(page.locator("#history"), "secondcurrent")

    value.fill("third")
    node.put("unanswered/k", b"theirs")
    see(problem, "Another client has changed this key")


def test_a_creation_without_a_response_may_be_the_conflict(
    node: Process, page: Any
) -> None:
    visit(page, node, "/doubted/")
    click(page, "New key")
    page.keyboard.type("k")
    cut_next_response(page, "doubted/k")
    click(page, "Create")
    see(page.locator("#detail-problem"), "Try again")
    page.locator("#detail-value").fill("more")
    click(page, "Create")
    see_refusal(page, "already exists. Your earlier save may have been applied.")


def test_a_refused_retry_keeps_the_doubt(node: Process, page: Any) -> None:
    visit(page, node, "/retried/")
    click(page, "New key")
    page.keyboard.type("k")
    cut_next_response(page, "retried/k")
    click(page, "Create")
    see(page.locator("#detail-problem"), "Try again")
    page.route("**/_/kv/retried/k*", lambda route: route.fulfill(status=429))
    click(page, "Try again")
    see_refusal(page, "Too Many Requests. Your earlier save may have been applied.")


def test_a_deletion_without_a_response_may_be_the_conflict(
    node: Process, page: Any
) -> None:
    node.put("removed/k", b"v")
    visit(page, node, "/removed/")
    open_key(page, "/removed/k")
    cut_next_response(page, "removed/k")
    click(page, "Delete")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    see(page.locator("#detail-problem"), "Try again")
    page.locator("#detail-value").fill("more")
    click(page, "Save")
    see_refusal(page, "no longer exists. Your earlier deletion may have been applied.")
