"""The page of users whose roles do not permit everything."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.dashboard.elements import expect, notification, see
from tests.dashboard.users import ROLES, sign_in
from tests.support.processes import Process, ask, local_cluster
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


def test_top_of_a_user_without_admin(node: Process, page: Any) -> None:
    sign_in(page, node, "ann", "#/top")
    see(page.locator("#top-note"), "You see only the prefixes that you may read")


def test_a_backup_is_downloaded(node: Process, page: Any) -> None:
    sign_in(page, node, "root", "#/")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download a backup").click()
    assert download.value.suggested_filename.endswith(".backup")
    got = download.value.path().read_bytes()
    assert len(got) == len(ask("GET", node.url + "/_/snapshot", None, ROOT).body)
