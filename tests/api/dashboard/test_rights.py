"""The page of users whose roles do not permit everything."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.api.dashboard.browser import PHONE
from tests.api.dashboard.elements import answer, expect, notification, open_key, see
from tests.api.dashboard.users import LONG_NAME, ROLES, sign_in, submit_login
from tests.support.processes import Process, ask, local_cluster, until
from tests.support.steady import LONG_REQUESTS

ROOT = {"Authorization": "Bearer root.root"}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    directory = tmp_path_factory.mktemp("rights")
    roles = directory / "access.toml"
    roles.write_text(ROLES)
    with local_cluster(
        directory, 1, "--access-file", str(roles), *LONG_REQUESTS
    ) as cluster:
        one = cluster.nodes[1]
        for key in ("app/a", "app/b", "shared/c", "secret/d"):
            assert ask("PUT", f"{one.url}/{key}", b"v", ROOT).status == 204
        yield one


def test_a_reader_of_some_prefixes(node: Process, page: Any) -> None:
    sign_in(page, node, "ann")
    rows = page.locator("#keys tr")
    expect(rows).to_have_count(2)
    see(rows.first, "2 keys, 14 B")
    see(rows.last, "1 key, 10 B")
    see(page.locator("#rights-note"), "User ann may read /app/… and /shared/…, and")
    expect(page.get_by_role("button", name="New key")).to_be_disabled()
    page.get_by_role("button", name="/app/").click()
    see(page.locator("#live"), "Live")
    page.get_by_role("button", name="/app/a").click()
    see(page.locator("#detail-why"), "User ann may read this key, but not change it.")
    value = page.get_by_label("Value", exact=True)
    expect(value).to_have_value("v")
    expect(value).not_to_be_editable()
    for name in ("Save", "Delete"):
        expect(page.get_by_role("button", name=name)).to_be_disabled()
    page.locator("#rights-note").get_by_role("link", name="/shared/").click()
    expect(page.get_by_role("button", name="/shared/c")).to_be_visible()
    page.get_by_role("button", name="Signed in as ann").click()
    see(page.locator("#login-rights"), "Writesnothing")
    page.keyboard.press("Escape")
    page.get_by_role("link", name="Cluster").click()
    see(page.locator("#members-why"), 'User ann has no role with "admin".')
    backup = page.get_by_role("button", name="Download a backup")
    expect(backup).to_be_disabled()
    expect(backup).to_have_attribute("title", 'User ann has no role with "admin".')


def test_a_writer_of_one_prefix(node: Process, page: Any) -> None:
    """The only prefix is opened."""
    sign_in(page, node, "bob")
    expect(page.get_by_role("textbox", name="Prefix")).to_have_value("/app/")
    page.goto(node.url + "/_/ui/#/keys?key=%2Fapp%2Fb")
    expect(page).to_have_url(re.compile("prefix=%2Fapp%2F&key=%2Fapp%2Fb$"))
    value = page.get_by_label("Value", exact=True)
    value.fill("changed")
    page.get_by_role("button", name="Save").click()
    see(notification(page), "Saved /app/b")


def test_a_key_that_the_user_may_not_read(node: Process, page: Any) -> None:
    sign_in(page, node, "bob", "#/keys?prefix=%2Fapp%2F&key=%2Fsecret%2Fd")
    see(page.locator("#detail-why"), "User bob may neither read nor change this key.")
    expect(page.locator("#detail")).to_have_attribute("data-state", "failed")
    expect(page.locator("#detail-delete")).to_be_disabled()


def test_a_change_of_user_asks_and_then_clears_the_page(
    node: Process, page: Any
) -> None:
    lease = node.ask("PUT", "/secret/leased?ttl=600", b"hidden", ROOT).headers
    sign_in(page, node, "root", "#/keys?prefix=%2Fsecret%2F")
    open_key(page, "/secret/leased")
    page.get_by_role("heading", name="Leases").click()
    page.get_by_role("button", name=f"keys of {lease['X-Kvdb-Lease']}").click()
    see(page.locator("#leases"), "/secret/leased")
    value = page.get_by_label("Value", exact=True)
    value.fill("my draft")
    account = page.get_by_role("button", name="Signed in as root")

    account.click()
    submit_login(page, "root", "root")
    expect(page.get_by_role("dialog")).to_have_count(0)
    account.click()
    page.get_by_role("button", name="Sign out").click()
    answer(page, "Cancel")
    account.click()
    submit_login(page, "bob", "bob")
    answer(page, "Cancel")
    expect(value).to_have_value("my draft")

    account.click()
    submit_login(page, "bob", "bob")
    answer(page, "Discard")
    expect(page.get_by_role("button", name="Signed in as bob")).to_be_visible()
    see(page.locator("#keys"), "v")
    expect(page.locator("#detail-value")).to_have_value("")
    assert not re.search("(/|%2F)secret|hidden<", page.content() + page.url)


def test_signing_out_asks_and_then_clears_the_page(node: Process, page: Any) -> None:
    sign_in(page, node, "root", "#/keys?prefix=%2Fsecret%2F&key=%2Fsecret%2Fd")
    page.get_by_label("Value", exact=True).fill("my draft")
    page.get_by_role("button", name="Signed in as root").click()
    page.get_by_role("button", name="Sign out").click()
    answer(page, "Discard")
    see(page.get_by_role("dialog", name="Sign in"), "Sign in to see the cluster")
    expect(page.locator("#detail-value")).to_have_value("")
    assert not re.search("(/|%2F)secret", page.content() + page.url)


def test_rejected_credentials_are_not_sent_again(node: Process, page: Any) -> None:
    """Neither a wrong password, nor one that is changed during an edit."""
    sent: list[str | None] = []
    page.on("request", lambda one: sent.append(one.headers.get("authorization")))

    def await_anonymous_poll() -> None:
        page.wait_for_event(
            "request",
            lambda one: (
                one.url.endswith("/_/status") and "authorization" not in one.headers
            ),
        )

    page.goto(node.url + "/_/ui/#/keys?prefix=%2Fapp%2F&key=%2Fapp%2Fa")
    submit_login(page, "bob", "wrong")
    alert = page.locator("#login").get_by_role("alert")
    expect(alert).to_be_visible()
    await_anonymous_poll()
    assert sent.count("Basic " + base64.b64encode(b"bob:wrong").decode()) == 1

    submit_login(page, "bob", "bob")
    value = page.get_by_label("Value", exact=True)
    value.fill("my draft")
    rejection = {"status": 401, "json": {"detail": "the password has changed"}}
    page.route("**/_/status", lambda route: route.fulfill(**rejection), times=1)
    see(alert, "The password has changed.")
    await_anonymous_poll()
    submit_login(page, "bob", "bob")
    see(page.locator("#history"), "current")
    expect(value).to_have_value("my draft")
    expect(page.locator("#detail-save")).to_be_enabled()


def test_top_of_a_user_without_admin(node: Process, page: Any) -> None:
    sign_in(page, node, "ann", "#/top")
    see(page.locator("#top-note"), "You see only the prefixes that you may read")


def test_top_begins_at_the_depth_of_the_grant(node: Process, page: Any) -> None:
    sign_in(page, node, LONG_NAME, "#/top")

    def is_listed() -> bool:
        assert node.ask("PUT", "/team/blue/k", b"v", ROOT).status == 204
        return bool(page.get_by_role("link", name="/team/blue/", exact=True).count())

    until(is_listed, "the user's prefix is listed", poll_seconds=0.1)
    page.get_by_label("Prefix depth").select_option("1")
    see(page.locator("#top-prefixes-empty"), "a prefix of this depth that you may read")


def test_refused_credentials_are_explained_to_a_person(
    node: Process, page: Any
) -> None:
    page.goto(node.url + "/_/ui/#/top")
    submit_login(page, "ann", "wrong")
    alert = page.locator("#login-problem")
    expect(alert).to_have_text("The user or the password is wrong.")
    page.keyboard.press("Escape")
    see(page.locator("#top-problem"), 'You are not signed in. Use the button "Sign in"')


def test_a_long_name_fits_the_window(node: Process, page: Any) -> None:
    sign_in(page, node, LONG_NAME, "#/keys?prefix=%2Fteam%2Fblue%2F&key=%2Fsecret%2Fd")
    see(page.locator("#detail-why"), LONG_NAME)
    for view in ("Keys", "Cluster"):
        if view == "Cluster":
            page.get_by_role("link", name=view).click()
            expect(page.locator("#members-why")).to_be_visible()
        for width in (320, 721, 900):
            page.set_viewport_size({**PHONE, "width": width})
            expect(page.locator("html")).to_have_js_property("scrollWidth", width)


def test_a_backup_is_downloaded(node: Process, page: Any) -> None:
    sign_in(page, node, "root", "#/")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download a backup").click()
    assert download.value.suggested_filename.endswith(".backup")
    got = download.value.path().read_bytes()
    assert len(got) == len(ask("GET", node.url + "/_/snapshot", None, ROOT).body)
