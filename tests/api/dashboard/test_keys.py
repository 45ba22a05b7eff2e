"""The keys page: listing, watching, writing and deleting in the browser."""

from __future__ import annotations

import re
import time
from typing import Any

import pytest

from tests.api.dashboard.browser import open_page, stop_clock
from tests.api.dashboard.elements import (
    answer,
    expect,
    notification,
    open_key,
    row,
    see,
    visit,
)
from tests.support.processes import LocalCluster, Process, ask, until

RENDER_MS, FOLLOW_MS, GONE_MS = 150, 500, 4000
"""
The page's delays: before it draws changes, between reads of an open key, and before it
removes a deleted key.
"""

NOTE_CHANGES = """
{
  const parse = JSON.parse;
  window.__changes = 0;
  JSON.parse = (...given) => {
    const parsed = parse(...given);
    if (parsed?.key && parsed.revision) window.__changes += 1;
    return parsed;
  };
}
"""
"""Counts the watch events that a page has received, and may not have drawn yet."""


@pytest.fixture
def node(calm: LocalCluster) -> Process:
    return calm.nodes[1]


def named(row: Any, name: str) -> None:
    """Wait until a row is that of this key or prefix."""
    expect(row.get_by_role("button")).to_have_accessible_name(name)


def revision(node: Process, key: str) -> str:
    return ask("GET", f"{node.url}/{key}").headers["ETag"].strip('"')


def visit_with_stopped_clock(page: Any, node: Process, prefix: str) -> None:
    """Open a prefix on a page that draws changes only in `draw_changes`."""
    stop_clock(page)
    page.add_init_script(NOTE_CHANGES)
    visit(page, node, prefix)


def draw_changes(page: Any, count: int) -> None:
    """Wait until a page has received `count` more changes, and let it draw them."""
    until(lambda: page.evaluate("window.__changes") >= count, "the changes arrive")
    page.evaluate("window.__changes = 0")
    page.clock.run_for(RENDER_MS)


def test_pages_of_a_prefix(node: Process, page: Any) -> None:
    for number in range(60):
        node.put(f"pages/{number:02}", b"v%d" % number)
    node.put("other", b"v")
    visit(page, node, "/pages/")
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(50)
    named(rows.first, "/pages/00")
    see(page.locator("#list-note"), "50 keys, first page")
    page.get_by_role("button", name="Next page").click()
    expect(rows).to_have_count(10)
    named(rows.first, "/pages/50")
    page.get_by_role("button", name="Back").click()
    named(rows.first, "/pages/00")
    page.get_by_label("Keys per page").select_option("25")
    expect(rows).to_have_count(25)
    # The page keeps its size: keys beyond it belong to the next page.
    see(page.locator("#live"), "Live")
    node.put("pages/00x", b"here")
    node.put("pages/59x", b"beyond")
    see(page.locator("#last-change"), "/pages/59x")
    named(rows.nth(1), "/pages/00x")
    expect(rows).to_have_count(25)
    named(rows.last, "/pages/23")
    page.get_by_role("button", name="Next page").click()
    named(rows.first, "/pages/24")
    page.get_by_role("textbox", name="Prefix").fill("/pages/5")
    page.get_by_role("button", name="Open").click()
    expect(rows).to_have_count(11)
    page.get_by_role("textbox", name="Prefix").fill("/nothing/")
    page.keyboard.press("Enter")
    see(page.locator("#list-empty"), "No key begins with /nothing/")
    page.go_back()
    expect(rows).to_have_count(11)


def test_live_updates(node: Process, page: Any) -> None:
    node.put("live/a", b"one")
    visit_with_stopped_clock(page, node, "/live/")
    node.put("live/a", b"two")
    draw_changes(page, 1)
    see(page.locator("#keys tr").first, "two")
    node.put("live/b", b"three")
    draw_changes(page, 1)
    expect(page.locator("#keys tr")).to_have_count(2)
    see(page.locator("#last-change"), "Written: /live/b")
    ask("DELETE", node.url + "/live/b")
    draw_changes(page, 1)
    see(page.locator("#last-change"), "Deleted: /live/b")
    see(row(page, "/live/b"), "deleted")
    page.clock.run_for(GONE_MS + RENDER_MS)
    expect(page.locator("#keys tr")).to_have_count(1)
    # An open key without unsaved edits is updated.
    open_key(page, "/live/a")
    node.put("live/a", b"four")
    draw_changes(page, 1)
    page.clock.run_for(FOLLOW_MS)
    expect(page.get_by_label("Value", exact=True)).to_have_value("four")
    # A key that changes constantly is not reloaded constantly.
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    for number in range(40):
        node.put("live/a", b"%d" % number)
    draw_changes(page, 40)
    page.clock.run_for(FOLLOW_MS)
    expect(page.get_by_label("Value", exact=True)).to_have_value("39")
    expect(page.locator("#last-change")).to_have_attribute("aria-live", "off")
    assert len([url for url in asked if "/_/kv/" in url]) <= 2


def test_earlier_values(node: Process, page: Any) -> None:
    for number in range(13):
        node.put("past/a", b"value %d" % number)
    visit(page, node, "/past/")
    open_key(page, "/past/a")
    rows = page.locator("#history li")
    expect(rows).to_have_count(10)
    see(rows.first, re.compile("value 12.*current"))
    see(page.locator("#detail-facts"), re.compile(r"Changed\d\d:\d\d:\d\d"))
    page.get_by_role("button", name="Show older changes").click()
    expect(rows).to_have_count(13)
    see(page.locator("#history-note"), "Created at revision")
    with page.expect_response("**/_/history?*"):
        page.get_by_role("button", name="Reload").click()
    rows.last.get_by_role("button").click()
    dialog = page.get_by_role("dialog")
    see(dialog, "value 0")
    dialog.get_by_role("button", name="Restore").click()
    see(rows.first, re.compile("value 0.*current"))
    expect(page.get_by_label("Value", exact=True)).to_have_value("value 0")
    assert ask("GET", f"{node.url}/past/a").body == b"value 0"


def test_a_missing_key_is_recognized_in_other_words(node: Process, page: Any) -> None:
    def reword(route: Any) -> None:
        response = route.fetch()
        body = response.text().replace("key not found", "other words")
        route.fulfill(status=response.status, body=body)

    page.route("**/_/kv/reworded*", reword)
    with page.expect_response("**/_/kv/reworded*"):
        page.goto(node.url + "/_/ui/#/keys?key=%2Freworded")
    see(page.locator("#detail-problem"), "Save to create it")


def test_a_deleted_key_is_restored(node: Process, page: Any) -> None:
    node.put("back/a", b"kept")
    ask("DELETE", node.url + "/back/a")
    page.goto(node.url + "/_/ui/#/keys?key=%2Fback%2Fa")
    see(page.locator("#detail-problem"), "Key not found")
    rows = page.locator("#history li")
    see(rows.first, "deleted")
    rows.last.get_by_role("button").click()
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    see(rows.first, "kept")
    assert node.get("back/a") == b"kept"


def test_tree(node: Process, page: Any) -> None:
    for name in ("a/1", "a/2", "a/in/x", "b/only/one/deep", "c"):
        node.put(f"tree/{name}", b"v")
    visit(page, node, "/tree/")
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(3)
    see(page.locator("#list-note"), "2 prefixes, 1 key")
    see(row(page, "/tree/a/"), "3 keys")
    page.get_by_role("button", name="/tree/a/").click()
    expect(rows).to_have_count(6)
    see(row(page, "/tree/a/in/"), "1 key")
    # Prefixes without siblings are opened together.
    page.get_by_role("button", name="/tree/b/").click()
    expect(row(page, "/tree/b/only/one/deep")).to_be_visible()
    # Changes are counted, and shown where their prefix is open.
    node.put("tree/a/3", b"v")
    node.put("tree/a/in/y", b"v")
    node.put("tree/a/1", b"again")
    node.put("tree/d/new", b"v")
    see(row(page, "/tree/a/1"), "again")
    see(row(page, "/tree/a/"), "5 keys")
    see(row(page, "/tree/a/in/"), "2 keys")
    see(row(page, "/tree/d/"), "1 key")
    expect(row(page, "/tree/a/3")).to_be_visible()
    ask("DELETE", node.url + "/tree/d/new")
    expect(row(page, "/tree/d/")).to_have_count(0)
    # A new key is proposed in the prefix that was opened last.
    page.get_by_role("button", name="New key").click()
    expect(page.get_by_label("Key", exact=True)).to_have_value("/tree/b/only/one/")
    first = page.get_by_role("button", name="/tree/a/", exact=True)
    first.focus()
    page.keyboard.press("ArrowLeft")
    expect(row(page, "/tree/a/3")).to_have_count(0)
    expect(first).to_have_attribute("aria-expanded", "false")
    page.keyboard.press("ArrowRight")
    expect(row(page, "/tree/a/3")).to_be_visible()


def test_a_revision_that_is_cut_is_counted_once(node: Process, page: Any) -> None:
    for name in ("a/1", "a/2", "a/3", "b"):
        node.put(f"cut/{name}", b"v")

    def cut(route: Any) -> None:
        deleted = int(revision(node, "cut/b")) + 1
        ask("DELETE", node.url + "/cut/a/1")
        data = f'{{"key": "/cut/a/1", "revision": {deleted}, "previous_revision": 1}}'
        body = f"event: delete\ndata: {data}\n\n"  # without an id
        route.fulfill(content_type="text/event-stream", body=body)

    page.route("**/_/watch?*", cut, times=1)
    visit(page, node, "/cut/")
    node.put("cut/c", b"v")
    expect(row(page, "/cut/c")).to_be_visible()
    see(row(page, "/cut/a/"), "2 keys")


def test_sizes_of_prefixes(node: Process, page: Any) -> None:
    """Large values spread the sizes of one level over several responses."""
    for name in ("a/1", "a/2", "a/3", "b/1", "c/1", "d/1", "e/1"):
        node.put(f"sizes/{name}", b"x" * 1_000_000)
    node.put("sizes/f/1", b"x")
    visit(page, node, "/sizes/")
    see(row(page, "/sizes/a/"), "3 keys, 2.9 MiB")
    see(row(page, "/sizes/f/"), "1 key, 11 B")
    total = page.locator("#list-total")
    expect(total).to_have_text("In all: 8 keys, 6.7 MiB")
    expect(total).to_have_attribute("title", "7,000,081 bytes of keys and values")
    node.put("sizes/f/1", b"x" * 90)
    see(row(page, "/sizes/f/"), "1 key, 100 B")
    ask("DELETE", node.url + "/_/kv?prefix=/sizes/")
    expect(total).to_have_text("In all: 0 keys, 0 B")


def test_a_member_that_reports_no_sizes(node: Process, page: Any) -> None:
    node.put("unsized/a/1", b"v")
    node.put("unsized/b/1", b"v")
    missing = {"detail": "address not found"}
    page.route("**/_/usage?*", lambda route: route.fulfill(status=404, json=missing))
    with page.expect_response("**/_/usage?*"):
        visit(page, node, "/unsized/")
    expect(row(page, "/unsized/a/").get_by_role("cell").first).to_have_text("1 key")
    expect(page.locator("#list-problem")).to_be_hidden()


def test_a_key_with_the_name_of_a_prefix(node: Process, page: Any) -> None:
    for name in ("dir/a/", "dir/a/b", "dir/c"):
        node.put(name, name.encode())
    visit(page, node, "/dir/")
    page.get_by_role("button", name="/dir/a/").click()
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(4)
    see(rows.nth(0), "2 keys")
    see(rows.nth(1), "dir/a/")
    rows.nth(1).get_by_role("button").click()
    expect(page.get_by_label("Value", exact=True)).to_have_value("dir/a/")


def test_a_large_prefix_in_the_tree(node: Process, page: Any) -> None:
    for number in range(30):
        node.put(f"large/in/{number:02}", b"v")
    node.put("large/k", b"v")
    visit(page, node, "/large/")
    page.get_by_label("Keys per page").select_option("25")
    page.get_by_role("button", name="/large/in/").click()
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(28)  # with the prefix, the key, and "More"
    page.get_by_role("button", name="More of /large/in/").click()
    expect(row(page, "/large/in/29")).to_be_visible()
    expect(rows).to_have_count(8)
    page.get_by_role("button", name="Back of /large/in/").click()
    expect(row(page, "/large/in/00")).to_be_visible()


def test_json_is_indented(node: Process, page: Any) -> None:
    value = b'{"a":[1,{}],"big":12345678901234567890}'
    node.put("json/k", value)
    visit(page, node, "/json/")
    open_key(page, "/json/k")
    box = page.get_by_label("Value", exact=True)
    shown = """{
  "a": [
    1,
    {}
  ],
  "big": 12345678901234567890
}"""
    expect(box).to_have_value(shown)
    expect(page.locator("#detail-save")).to_be_disabled()
    page.get_by_text("Text", exact=True).click()
    expect(box).to_have_value(value.decode())
    page.get_by_text("JSON", exact=True).click()
    box.fill(shown[:-1])
    page.locator("#detail-save").click()
    see(page.locator("#detail-problem"), "This is not valid JSON any more")
    assert node.get("json/k") == value
    box.fill(shown.replace("1,", "2,"))
    page.locator("#detail-save").click()
    see(notification(page), "Saved /json/k")
    assert node.get("json/k") == shown.replace("1,", "2,").encode()


@pytest.mark.parametrize(("valid", "typo"), [("[100]", "[1OO]"), ("{}", "{a}")])
def test_a_typo_in_json_is_saved_only_on_request(
    node: Process, page: Any, valid: str, typo: str
) -> None:
    node.put("typo/k", valid.encode())
    visit(page, node, "/typo/")
    open_key(page, "/typo/k")
    page.get_by_label("Value", exact=True).fill(typo)
    page.locator("#detail-save").click()
    see(page.locator("#detail-problem"), "This is not valid JSON any more")
    assert node.get("typo/k") == valid.encode()
    page.get_by_role("button", name="Save anyway").click()
    see(notification(page), "Saved /typo/k")
    assert node.get("typo/k") == typo.encode()


def test_leases(node: Process, page: Any) -> None:
    lease = ask("PUT", f"{node.url}/leased/a?ttl=600", b"").headers["X-Kvdb-Lease"]
    visit(page, node, "/")
    page.get_by_role("heading", name="Leases").click()
    row = page.locator("#leases tr", has_text=lease)
    see(row, "of 600 s")
    row.get_by_role("button").click()
    row.get_by_role("link", name="/leased/a").click()
    see(page.locator("#detail-title"), "/leased/a")
    ask("DELETE", f"{node.url}/_/leases/{lease}")
    expect(row).to_have_count(0)


def test_an_emptied_page_is_refilled(node: Process, page: Any) -> None:
    for name in (*(f"a{number}" for number in range(50)), "b"):
        node.put(f"moving/{name}", b"x")
    visit_with_stopped_clock(page, node, "/moving/")
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(50)
    ask("DELETE", f"{node.url}/_/kv?prefix=/moving/a")
    draw_changes(page, 50)
    see(rows.last, "deleted")
    page.clock.run_for(GONE_MS + RENDER_MS)
    named(rows.first, "/moving/b")


def test_large_values_hide_no_keys(node: Process, page: Any) -> None:
    for name in "abcde":
        node.put(f"heavy/{name}", b"x" * 600_000)
    node.put("heavy/in/k", b"v")
    visit(page, node, "/heavy/")
    expect(page.locator("#list-note")).to_have_text("1 prefix, 5 keys")
    see(row(page, "/heavy/d"), "586 KiB: xxx")
    see(row(page, "/heavy/e"), "open to see")


def test_a_row_is_lit_until_its_key_is_closed(node: Process, page: Any) -> None:
    node.put("lit/k", b"v")
    visit(page, node, "/lit/")
    row(page, "/lit/k").locator(".value").click()
    expect(page.locator("#keys tr[data-open]")).to_have_count(1)
    page.locator("#detail-close").click()
    see(page.locator("#detail-title"), "No key selected")
    expect(page.locator("#keys tr[data-open]")).to_have_count(0)


def test_the_page_comes_back_by_itself(node: Process, page: Any) -> None:
    visit(page, node, "/restart/")
    page.route("**/_/kv?*", lambda route: route.abort())
    page.get_by_role("button", name="Open", exact=True).click()
    see(page.locator("#list-problem"), "cannot be reached")
    page.unroute_all()
    see(page.locator("#live"), "Live")
    node.put("restart/k", b"back")
    see(row(page, "/restart/k"), "back")


def test_undo_overwrites_nothing(node: Process, page: Any) -> None:
    node.put("undo/k", b"\xff")
    stop_clock(page)  # Undo is offered for a limited time
    visit(page, node, "/undo/")
    for meanwhile, said in ((None, "Restored /undo/k"), (b"new", "not restored")):
        open_key(page, "/undo/k")
        expect(page.locator("#history")).to_contain_text("current")
        page.locator("#detail-delete").click()
        page.locator("#confirm-yes").click()
        see(page.locator("#said"), "Deleted")
        if meanwhile:
            node.put("undo/k", meanwhile)
        page.get_by_role("button", name="Undo", exact=True).click()
        see(page.locator("#said"), said)
        assert node.get("undo/k") == (meanwhile or b"\xff")


def test_a_hidden_page_reloads_instead_of_catching_up(node: Process, page: Any) -> None:
    """It loads the current page of keys, and watches from there."""
    node.put("away/a", b"one")
    visit(page, node, "/away/")
    open_key(page, "/away/a")
    hide = """(is) => { Object.defineProperty(document, "hidden",
        { get: () => is, configurable: true });
        document.dispatchEvent(new Event("visibilitychange")); }"""
    page.evaluate(hide, True)
    was = revision(node, "away/a")
    node.put("away/a", b"two")
    node.put("away/b", b"three")
    page.clock.set_fixed_time(time.time() + 3600)
    with page.expect_request("**/_/watch?*") as watch:
        page.evaluate(hide, False)
    assert int(watch.value.url.rpartition("since=")[2]) > int(was) + 1
    expect(page.locator("#keys tr")).to_have_count(2)
    expect(page.get_by_label("Value", exact=True)).to_have_value("two")


def test_revoked_keys_are_removed_from_the_page(node: Process, page: Any) -> None:
    node.put("secret/a", b"one")
    visit(page, node, "/secret/")
    open_key(page, "/secret/a")
    page.route(
        lambda url: "/_/kv" in url,
        lambda route: route.fulfill(status=403, body='{"detail": "not for you"}'),
    )
    page.get_by_role("button", name="Reload").click()
    see(page.locator("#detail-problem"), "Not for you")
    expect(page.get_by_label("Value", exact=True)).to_have_value("")
    page.get_by_role("button", name="Open", exact=True).click()
    see(page.locator("#list-problem"), "Not for you")
    expect(page.locator("#keys tr")).to_have_count(0)


def test_create_edit_and_delete(node: Process, page: Any) -> None:
    visit(page, node, "/made/")
    page.get_by_role("button", name="New key").click()
    name = page.get_by_label("Key", exact=True)
    expect(name).to_have_value("/made/")
    name.fill("/made/ü ?%")
    value = page.get_by_label("Value", exact=True)
    value.fill("first\nline")
    page.get_by_role("button", name="Create").click()
    see(notification(page), "Saved /made/ü ?%")
    assert node.get("made/%C3%BC%20%3F%25") == b"first\nline"
    expect(page.locator("#keys tr")).to_have_count(1)
    expect(page.get_by_role("button", name="Save")).to_be_disabled()
    value.fill("second")
    page.get_by_role("button", name="Save").click()
    until(lambda: node.get("made/%C3%BC%20%3F%25") == b"second", "it is saved")
    expect(page.get_by_role("button", name="Save")).to_be_disabled()
    page.get_by_role("button", name="Delete").click()
    dialog = page.get_by_role("dialog")
    see(dialog, "/made/ü ?%")
    dialog.get_by_role("button", name="Delete").click()
    see(page.locator("#detail-title"), "No key selected")
    expect(page.locator("#detail")).to_be_focused()
    assert node.get("made/%C3%BC%20%3F%25") is None
    # An existing key is not created again.
    node.put("made/there", b"theirs")
    page.get_by_role("button", name="New key").click()
    name.fill("/made/there")
    value.fill("mine")
    page.get_by_role("button", name="Create").click()
    see(page.locator("#detail-problem"), "This key already exists")
    assert node.get("made/there") == b"theirs"


def test_concurrent_edit(node: Process, page: Any) -> None:
    """Compare-and-set: changes that were not seen are not overwritten."""
    node.put("cas/k", b"one")
    visit(page, node, "/cas/")
    open_key(page, "/cas/k")
    value = page.get_by_label("Value", exact=True)
    value.fill("mine")
    problem = page.locator("#detail-problem")
    node.put("cas/k", b"theirs")
    see(problem, "Another client has changed this key")
    expect(value).to_have_value("mine")
    page.get_by_role("button", name="Save").click()
    see(problem, f"it is at revision {revision(node, 'cas/k')}")
    assert node.get("cas/k") == b"theirs"
    expect(value).to_have_value("mine")
    problem.get_by_role("button", name="Load the new value").click()
    answer(page, "Discard")
    expect(value).to_have_value("theirs")
    expect(problem).not_to_be_visible()
    # The other choice.
    value.fill("mine after all")
    node.put("cas/k", b"<b>theirs</b> again")
    see(problem.get_by_label("The other value"), "<b>theirs</b> again")
    page.get_by_role("button", name="Save").click()
    problem.get_by_role("button", name="Overwrite it with mine").click()
    # Save is disabled while a write is in progress.
    until(lambda: node.get("cas/k") == b"mine after all", "it is saved")
    expect(problem).not_to_be_visible()
    expect(page.get_by_role("button", name="Save")).to_be_disabled()
    # Deletions are conditional as well.
    page.get_by_role("button", name="Delete").click()
    node.put("cas/k", b"at the last moment")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    see(problem, "Another client has changed this key")
    assert node.get("cas/k") == b"at the last moment"


def test_binary_values(node: Process, page: Any) -> None:
    node.put("bytes/raw", b"\x00\xff\xfe kvdb")
    node.put("bytes/escape", b"a\x1bb")
    node.put("bytes/%FF%00", b"odd key")
    node.put("bytes/empty", b"")
    visit(page, node, "/bytes/")
    see(row(page, "/bytes/raw"), "binary, 8 B")
    open_key(page, "/bytes/raw")
    see(page.locator("#detail-note"), "This value is not UTF-8 text")
    see(page.locator("#detail-hex"), "00 ff fe 20 6b 76 64 62")
    expect(page.get_by_role("radio", name="Text")).to_be_disabled()
    page.get_by_text("Base64", exact=True).click()
    value = page.get_by_label("Value, in Base64")
    expect(value).to_have_value("AP/+IGt2ZGI=")
    value.fill("no base64!")
    page.get_by_role("button", name="Save").click()
    see(page.locator("#detail-problem"), "This is not valid Base64")
    value.fill("/wA=")
    page.get_by_role("button", name="Save").click()
    see(notification(page), "Saved /bytes/raw")
    assert node.get("bytes/raw") == b"\xff\x00"
    open_key(page, "/bytes/escape")
    see(page.locator("#detail-note"), "This value contains control characters")
    expect(page.get_by_role("radio", name="Text")).to_be_disabled()
    open_key(page, r"\x2fbytes\x2f\xff\x00".replace(r"\x2f", "/"))
    expect(page.get_by_label("Value", exact=True)).to_have_value("odd key")
    open_key(page, "/bytes/empty")
    expect(page.get_by_label("Value", exact=True)).to_have_value("")
    # Keys that cannot be typed are not offered as text: it would be another key.
    visit(page, node, "/bytes/%FF")
    page.get_by_role("button", name="New key").click()
    expect(page.get_by_label("Key", exact=True)).to_have_value("/")


def test_stored_markup_is_not_executed(node: Process, page: Any) -> None:
    """Keys and values come from untrusted clients."""
    attack = "<img src=x onerror=\"document.title='run'\"><script>alert(1)</script>"
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    page.on("dialog", lambda _: asked.append("an alert"))
    node.put("attack/%3Cimg%20src=x%20onerror=alert(1)%3E", attack.encode())
    visit(page, node, "/attack/")
    see(page.locator("#keys tr").first, "<img src=x")
    open_key(page, "/attack/<img src=x onerror=alert(1)>")
    expect(page.get_by_label("Value", exact=True)).to_have_value(attack)
    see(page.locator("#detail-title"), "<img src=x onerror=alert(1)>")
    node.put("attack/<b>".replace("<", "%3C").replace(">", "%3E"), attack.encode())
    see(page.locator("#last-change"), "/attack/<b>")
    assert page.locator("main img, main script, main b").count() == 0
    assert page.title() != "run"
    assert not [url for url in asked if url.endswith("/x") or url == "an alert"]


def test_the_content_security_policy_blocks_scripts(
    node: Process, browser: Any
) -> None:
    with open_page(browser, strict=False) as page:
        visit(page, node, "/")
        refused = page.evaluate(
            """() => { try { document.body.innerHTML = "<b>"; return false; }
                       catch (error) { return error instanceof TypeError; } }"""
        )
        assert refused
        page.evaluate(
            """() => { const style = document.createElement("style");
                       style.textContent = "body { display: none }";
                       document.head.append(style);
                       const image = new Image(); image.src = "http://127.0.0.1:9/x";
                       document.body.append(image); }"""
        )
        expect(page.locator("header")).to_be_visible()
        page.wait_for_function("window.__violations.length >= 3")
        violations = " ".join(page.evaluate("window.__violations"))
        for directive in ("trusted-types", "style-src", "img-src"):
            assert directive in violations, violations


def test_unsaved_edits_are_kept(node: Process, page: Any) -> None:
    node.put("keep/a", b"a")
    node.put("keep/b", b"b")
    visit(page, node, "/keep/")
    open_key(page, "/keep/a")
    value = page.get_by_label("Value", exact=True)
    value.fill("not saved")
    page.locator("#keys").get_by_role("button", name="/keep/b").click()
    dialog = page.get_by_role("dialog")
    see(dialog, "Discard your changes?")
    dialog.get_by_role("button", name="Cancel").click()
    see(page.locator("#detail-title"), "/keep/a")
    expect(value).to_have_value("not saved")
    page.locator("#keys").get_by_role("button", name="/keep/b").click()
    dialog.get_by_role("button", name="Discard").click()
    expect(value).to_have_value("b")


def test_a_write_of_unknown_outcome_is_retried_once(node: Process, page: Any) -> None:
    """With the same Idempotency-Key, so it is applied once."""
    node.put("again/k", b"one")
    visit(page, node, "/again/")
    open_key(page, "/again/k")
    tokens: list[str] = []

    def lose_the_answer(route: Any) -> None:
        tokens.append(route.request.headers.get("idempotency-key", ""))
        if route.request.method == "PUT" and len(tokens) == 1:
            route.fetch()  # it is applied
            route.fulfill(
                status=504,
                content_type="application/problem+json",
                body='{"detail": "not in time"}',
            )
        else:
            route.continue_()

    page.route("**/_/kv/**", lose_the_answer)
    page.get_by_label("Value", exact=True).fill("two")
    page.get_by_role("button", name="Save").click()
    problem = page.locator("#detail-problem")
    see(problem, "Not in time. It may have been applied")
    problem.get_by_role("button", name="Try again").click()
    see(notification(page), "Saved /again/k")
    expect(problem).not_to_be_visible()
    assert tokens[0] == tokens[1] != ""
    assert node.get("again/k") == b"two"


def test_a_late_response_does_not_affect_another_key(node: Process, page: Any) -> None:
    """An open key stays open when the deletion of another one ends."""
    node.put("late/a", b"a")
    node.put("late/b", b"b")
    visit(page, node, "/late/")
    open_key(page, "/late/a")
    held: list[Any] = []

    def hold(route: Any) -> None:
        if route.request.method == "DELETE":
            held.append(route)
        else:
            route.continue_()

    page.route("**/_/kv/**", hold)
    page.get_by_role("button", name="Delete").click()
    with page.expect_request(lambda request: request.method == "DELETE"):
        page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    open_key(page, "/late/b")
    # Playwright calls the handlers of routes only during its own calls.
    until(lambda: page.title() and held, "the deletion is held")
    held[0].continue_()
    see(page.locator("#said"), "Deleted /late/a")
    see(page.locator("#detail-title"), "/late/b")
    expect(page.get_by_label("Value", exact=True)).to_have_value("b")
    expect(page.get_by_role("button", name="Delete")).to_be_enabled()


@pytest.mark.parametrize(
    ("key", "path"),
    [
        ("/paths/a/b", "_/kv/paths/a/b"),
        ("/paths/a/", "_/kv/paths/a/"),
        ("/paths/../b", "_/kv/paths%2F..%2Fb"),
        ("paths//b", "_/key/paths%2F%2Fb"),
        ("/..", "_/key/%2F.."),
    ],
)
def test_slashes_are_encoded_only_where_a_proxy_would_change_them(
    node: Process, page: Any, key: str, path: str
) -> None:
    visit(page, node, "/paths/")
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Key", exact=True).fill(key)
    page.get_by_label("Value", exact=True).fill("one")
    with page.expect_request(lambda request: request.method == "PUT") as sent:
        page.get_by_role("button", name="Create").click()
        if "//" in key:
            page.get_by_role("button", name="Create anyway").click()
    assert sent.value.url == f"{node.url}/{path}"
    see(notification(page), f"Saved {key}")
    assert ask("DELETE", f"{node.url}/{path}").status == 204


def test_keys_without_a_leading_slash(node: Process, page: Any) -> None:
    """As programs for etcd write them."""
    for address in ("_/key/bare/a%20b", "_/key//bare/a%20b"):
        assert ask("PUT", f"{node.url}/{address}", b"one").status == 204
    visit(page, node, "bare/")
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(1)
    open_key(page, "bare/a b")
    value = page.get_by_label("Value", exact=True)
    expect(value).to_have_value("one")
    value.fill("two")
    page.get_by_role("button", name="Save").click()
    see(notification(page), "Saved bare/a b")
    assert node.get("_/key/bare/a%20b") == b"two"
    assert node.get("bare/a%20b") == b"one"
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Key", exact=True).fill("bare/new")
    value.fill("three")
    page.get_by_role("button", name="Create").click()
    see(notification(page), "Saved bare/new")
    assert node.get("_/key/bare/new") == b"three"
    page.get_by_role("textbox", name="Prefix").fill("")
    page.keyboard.press("Enter")
    named(rows.first, "/")
    expect(rows.first.get_by_role("button")).to_have_attribute("aria-expanded", "true")
    expect(page.locator("#list-problem")).to_be_hidden()
