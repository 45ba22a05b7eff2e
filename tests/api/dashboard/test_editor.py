"""The editor never loses what was typed, and never shows an old value as current."""

import base64
import re

import pytest

from tests.api.dashboard import slow_responses
from tests.api.dashboard.browser import stop_clock
from tests.api.dashboard.elements import (
    answer,
    expect,
    notification,
    open_key,
    row,
    see,
    visit,
)


@pytest.fixture
def node(calm):
    return calm.nodes[1]


@pytest.fixture
def value(page):
    slow_responses.prepare(page)
    return page.locator("#detail-value")


def click(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def test_a_draft_outlives_a_change_and_a_deletion(node, page, value):
    node.put("draft/k", b"one")
    visit(page, node, "/draft/")
    open_key(page, "/draft/k")
    value.fill("mine")
    node.put("draft/k", b"theirs")
    click(page, "Load the new value")
    answer(page, "Cancel")
    node.ask("DELETE", "/draft/k")
    see(page.locator("#detail-problem"), "Another client has deleted this key")
    click(page, "Reload")
    answer(page, "Cancel")
    expect(value).to_have_value("mine")
    click(page, "Save them as a new key")
    see(notification(page), "Saved /draft/k")
    assert node.get("draft/k") == b"mine"
    value.fill("more")
    click(page, "Delete")
    see(page.get_by_role("dialog"), "Your changes are not saved")


def test_the_pane_shows_what_the_store_has_after_another_view(node, page, value):
    node.put("return/k", b"old")
    visit(page, node, "/return/")
    open_key(page, "/return/k")
    history, top = page.locator("#history"), page.get_by_role("link", name="Top")
    see(history, "current")

    def come_back_after(method, target, body=None):
        top.click()
        expect(page.locator("#view-top")).to_be_visible()
        assert node.ask(method, target, body).status == 204
        slow_responses.hold(page)
        page.go_back()
        expect(value).to_be_visible()
        expect(history).not_to_contain_text("current")
        slow_responses.release(page)

    come_back_after("PUT", "/return/k", b"new")
    expect(value).to_have_value("new")
    see(history.locator("li").first, "newcurrent")
    come_back_after("DELETE", "/return/k")
    see(page.locator("#detail-problem"), "Another client has deleted this key")
    expect(value).to_have_value("")

    node.put("return/k", b"back")
    see(history.locator("li").first, "backcurrent")
    node.ask("PUT", "/return/k?ttl=1", b"brief")
    see(page.locator("#detail-problem"), "This key has expired")
    see(history.locator("li").first, "expired")
    expect(history).not_to_contain_text("current")
    expect(page.locator("#detail-delete")).to_be_disabled()


def test_a_history_that_is_newer_than_the_value(node, page, value):
    """Neither a watch nor a poll reports the change here."""
    node.put("overtaken/k", b"old")
    stop_clock(page)
    page.goto(node.url + "/_/ui/#/keys?prefix=%2Fother%2F&key=%2Fovertaken%2Fk")
    see(page.locator("#live"), "Live")
    see(page.locator("#history"), "oldcurrent")

    def change_first(route):
        node.put("overtaken/k", b"new")
        route.continue_()

    page.route("**/_/history?key=%2Fovertaken*", change_first, times=1)
    click(page, "Reload")
    see(page.locator("#history"), "newcurrent")
    expect(value).to_have_value("new")


def test_a_key_that_no_watch_covers_is_followed(node, page, value):
    node.put("unwatched/k", b"old")
    page.goto(node.url + "/_/ui/#/keys?prefix=%2Fother%2F&key=%2Funwatched%2Fk")
    see(page.locator("#live"), "Live")
    see(page.locator("#history"), "oldcurrent")
    node.put("unwatched/k", b"new")
    see(page.locator("#history"), "newcurrent")

    # During an outage the value stays, but is not called current.
    page.route("**/_/kv/**", lambda route: route.abort())
    see(page.locator("#detail-problem"), "What is shown may be outdated")
    expect(value).to_have_value("new")
    expect(page.locator("#history")).not_to_contain_text("current")
    page.unroute_all()
    see(page.locator("#history"), "newcurrent")


def test_a_loading_key_shows_nothing_of_another(node, page, value):
    node.ask("PUT", "/loading/a?ttl=600", b"first")
    node.put("loading/b", b"second")
    visit(page, node, "/loading/")
    open_key(page, "/loading/a")
    see(page.locator("#detail-facts"), "Lease")
    slow_responses.hold(page)
    click(page, "/loading/b")
    see(page.locator("#detail-title"), "/loading/b")
    expect(page.locator("#detail")).not_to_contain_text(
        re.compile("Revision|Lease|first")
    )
    expect(value).not_to_be_editable()
    expect(page.locator("#detail-delete")).to_be_disabled()
    slow_responses.release(page)
    see(page.locator("#history"), "secondcurrent")

    slow_responses.hold(page)
    node.put("loading/b", b"theirs")
    slow_responses.await_held(page)
    value.fill("typed meanwhile")
    slow_responses.release(page)
    see(page.get_by_label("The other value"), "theirs")
    expect(value).to_have_value("typed meanwhile")

    page.route("**/_/kv/loading/a", lambda route: route.abort())
    click(page, "/loading/a")
    answer(page, "Discard")
    see(page.locator("#detail-problem"), "cannot be reached")
    expect(value).not_to_be_editable()
    expect(page.locator("#detail-delete")).to_be_disabled()


def test_text_that_is_typed_during_a_save_stays(node, page, value):
    visit(page, node, "/during/")
    click(page, "New key")
    page.get_by_label("Key", exact=True).fill("/during/k")
    page.keyboard.press("Enter")  # it does not create an empty key
    expect(value).to_be_focused()
    click(page, "Close")
    answer(page, "Cancel")
    value.fill("one")
    slow_responses.hold(page)
    click(page, "Create")
    value.fill("two")
    slow_responses.release(page)
    see(page.locator("#history"), "onecurrent")
    expect(value).to_have_value("two")
    click(page, "Save")
    see(page.locator("#history"), "twocurrent")
    expect(page.locator("#history li")).to_have_count(2)


def test_line_ends_and_a_byte_order_mark_survive_an_edit(node, page, value):
    cases = {
        "crlf": ("host=münchen\r\nport=5432\r\n", "host=münchen\nport=5432\n"),
        "cr": ("a\r5432\r", "a\n5432\n"),
        "bom": ("\ufeffa\r\n5432", "a\n5432"),
        "json": ('{\r\n  "port": 5432\r\n}\r\n', '{\n  "port": 5432\n}'),
        "json-bom": ('\ufeff{\n  "port": 5432\n}\n', '{\n  "port": 5432\n}'),
    }
    for name, (stored, _) in cases.items():
        node.put(f"ends/{name}", stored.encode())
    node.put("ends/mixed", b"a\r\nb\nc\r")
    visit(page, node, "/ends/")
    see(row(page, "/ends/crlf"), "host=münchen port=5432")
    for name, (stored, shown) in cases.items():
        open_key(page, f"/ends/{name}")
        expect(value).to_have_value(shown)
        value.fill(shown.replace("5432", "6543"))
        click(page, "Save")
        see(page.locator("#history ins"), re.compile("6543$"))
        assert node.get(f"ends/{name}") == stored.replace("5432", "6543").encode()

    open_key(page, "/ends/mixed")
    expect(value).to_have_value("a\nb\nc\n")
    expect(value).not_to_be_editable()
    see(page.locator("#detail-note"), "mixed line ends")
    page.get_by_text("Base64", exact=True).click()
    value.fill(base64.b64encode(b"a\r\nB\nc\r").decode())
    click(page, "Save")
    see(notification(page), "Saved /ends/mixed")
    assert node.get("ends/mixed") == b"a\r\nB\nc\r"


def test_the_name_of_a_deleted_key_leads_to_its_history(node, page):
    for name in ("first", "first-born", "second"):
        node.put(f"restore/{name}", name.encode())
    for name in ("first", "second"):
        node.ask("DELETE", f"/restore/{name}")
    visit(page, node, "/restore/")
    page.get_by_label("Text to find").fill("/restore/second")
    see(page.locator("#history-link"), "Show the history of /restore/second")
    page.get_by_role("textbox", name="Prefix").fill("/restore/first")
    page.keyboard.press("Enter")
    expect(page).to_have_url(re.compile("first$"))
    page.get_by_role("link", name="Show the history of /restore/first").click()
    page.locator("#history").get_by_role("button", name="Show revision").click()
    click(page, "Restore")
    see(notification(page), "Saved /restore/first")
    assert node.get("restore/first") == b"first"


def test_an_emptied_value_is_stored_empty(node, page, value):
    node.put("emptied/k", "\ufefftext\r\n".encode())
    visit(page, node, "/emptied/")
    open_key(page, "/emptied/k")
    value.fill("")
    click(page, "Save")
    see(notification(page), "Saved /emptied/k")
    assert node.get("emptied/k") == b""


def test_a_new_key_keeps_its_name_while_its_creation_is_in_doubt(node, page, value):
    visit(page, node, "/doubt/")
    click(page, "New key")
    page.fill("#detail-key", "/doubt/k")
    page.press("#detail-ttl", "Enter")
    expect(value).to_be_focused()
    value.fill("v")
    page.route("**/_/kv/doubt/k", lambda route: route.abort(), times=1)
    click(page, "Create")
    see(page.locator("#detail-problem"), "may have been applied")
    for field in ("#detail-key", "#detail-ttl"):
        expect(page.locator(field)).not_to_be_editable()


def test_a_lease_is_not_dropped_in_silence_after_a_failed_read(node, page, value):
    node.ask("PUT", "/unleased/k?ttl=600", b"v")
    visit(page, node, "/unleased/")
    open_key(page, "/unleased/k")
    value.fill("mine")
    node.ask("DELETE", "/unleased/k")
    problem = page.locator("#detail-problem")
    see(problem, "Create it without its lease")
    page.route(
        "**/_/kv/unleased/k",
        lambda one: one.continue_() if one.request.method == "PUT" else one.abort(),
    )
    page.get_by_role("link", name="Top").click()
    expect(page.locator("#view-top")).to_be_visible()
    page.go_back()
    see(problem, "cannot be reached")
    click(page, "Create")
    see(problem, "The key had a lease")
    assert node.ask("GET", "/unleased/k").status == 404


def test_a_history_recovers_from_failed_requests(node, page):
    for number in range(13):
        node.put("failing/k", b"%d" % number)
    visit(page, node, "/failing/")
    page.route(re.compile("limit=10$"), lambda route: route.abort(), times=1)
    open_key(page, "/failing/k")
    rows = page.locator("#history li")
    see(page.locator("#history"), "current")
    page.route(re.compile("limit=10&before"), lambda route: route.abort(), times=1)
    click(page, "Show older changes")
    see(page.locator("#history-note"), "cannot be reached")
    click(page, "Show older changes")
    expect(rows).to_have_count(13)
