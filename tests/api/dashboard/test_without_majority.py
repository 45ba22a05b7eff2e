"""The page of a member that has lost the other members."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.api.dashboard.elements import expect, open_key, row, see, visit
from tests.support.processes import ask, local_cluster, until


def test_the_survivor_is_browsed_and_backed_up(tmp_path: Path, page: Any) -> None:
    with local_cluster(tmp_path, 3) as cluster:
        survivor, second, third = cluster.nodes.values()
        for key in ("app/a", "app/in/b"):
            until(
                lambda key=key: survivor.put(key, b"v").status == 204, "it is written"
            )
        notice, value = page.locator("#stale"), page.get_by_label("Value", exact=True)
        visit(page, survivor, "/app/")
        open_key(page, "/app/a")
        value.fill("unsaved")
        second.kill()
        third.kill()

        see(page.locator("body"), "run kvdbctl apply --recover")

        # A page that is open keeps the user's text.
        see(notice, "come from member 1 alone, and may lack the latest writes")
        see(page.locator("#live"), "Possibly stale")
        expect(value).to_have_value("unsaved")
        expect(value).not_to_be_editable()
        for name in ("Save", "Delete", "New key"):
            expect(page.get_by_role("button", name=name)).to_be_disabled()

        # A page that is loaded now reads the member's own data.
        page.on("dialog", lambda dialog: dialog.accept())
        page.reload()
        see(row(page, "/app/in/"), "1 key, 10 B")
        expect(value).to_have_value("v")
        expect(page.locator("#history li")).to_have_count(1)
        expect(page.locator("#history .tag")).to_have_count(0)
        see(page.locator("#detail-why"), "until this member reaches a majority")
        page.get_by_role("button", name="/app/in/").click()
        open_key(page, "/app/in/b")
        page.get_by_role("link", name="Cluster").click()
        with page.expect_download() as download:
            page.get_by_role("button", name="Download a stale backup").click()
        expected = ask("GET", survivor.url + "/_/snapshot?consistency=stale").body
        assert len(download.value.path().read_bytes()) == len(expected)

        page.go_back()
        see(page.locator("#live"), "Possibly stale")
        second.start()
        expect(notice).to_be_hidden()
        see(page.locator("#live"), "Live")
        expect(value).to_be_editable()
        see(page.locator("#history"), "current")
        until(lambda: survivor.put("app/c", b"v").status == 204, "it is written")
        expect(row(page, "/app/c")).to_be_visible()
