"""The cluster page, with real nodes that fail, join and leave."""

from __future__ import annotations

import re
import signal
from pathlib import Path
from typing import Any

from tests.api.dashboard.browser import PATIENCE_MS, open_page, stop_clock
from tests.api.dashboard.elements import event, expect, notification, see
from tests.api.dashboard.partition import parted_cluster
from tests.api.dashboard.polls import await_rates
from tests.api.dashboard.reports import BACKUP, FAILING_BACKUP, MARKUP, report_backup
from tests.support.processes import Answer, LocalCluster, ask, local_cluster, until
from tests.support.steady import LONG_REQUESTS, steady_cluster


def see_state(locator: Any, state: str) -> None:
    expect(locator).to_have_attribute("data-state", state, timeout=PATIENCE_MS)


def test_idle_cluster(calm: LocalCluster, page: Any) -> None:
    leader = calm.leader()
    assert leader.put("k", b"v").status == 204
    page.goto(leader.url + "/_/ui/")
    see(page.locator("#headline"), "All 3 members are connected")
    see(page.locator("#subline"), f"Member {leader.number} leads.")
    see(page.locator("#subline"), "The cluster tolerates the failure of one voter")
    see_state(page.locator("#health"), "good")
    expect(page.locator("#members tr")).to_have_count(3)
    row = page.locator(f'#members tr[data-id="{leader.number}"]')
    see(row.locator(".badge"), "leader")
    see(row, "this")
    see(row, leader.peer_url)
    expect(page.locator('.ring .node[data-role="leader"]')).to_have_count(1)
    expect(page.locator(".ring .link[data-leads]")).to_have_count(2)
    drawing = page.locator(".ring")
    expect(drawing).to_have_attribute(
        "aria-label", re.compile(f"Member {leader.number} leads. No link is down")
    )
    expect(page.locator("#facts dt").first).to_have_text("Voters")
    revision = leader.status()["revision"]
    see(page.locator("#facts div", has_text="Revision"), f"{revision}")
    expect(row.get_by_role("meter")).to_have_attribute(
        "aria-valuenow",
        f"{leader.status()['members'][leader.number - 1]['match_index']}",
    )


def test_charts_of_writes(calm: LocalCluster, page: Any) -> None:
    leader = calm.leader()
    page.goto(leader.url + "/_/ui/")
    chart = page.locator("#chart-keys")
    for number in range(20):
        leader.put(f"plot{number}", b"v")
    expect(chart).to_be_visible(timeout=PATIENCE_MS)
    expect(chart.locator("canvas")).to_be_visible()
    writes = chart.locator("li", has_text="Writes").locator("output")
    expect(writes).not_to_have_text("–", timeout=PATIENCE_MS)


def test_charts_begin_before_the_page(calm: LocalCluster, page: Any) -> None:
    """With the last hour, as the member has recorded it."""
    ages = list(range(3590, -1, -10))
    names = ["writes", "reads", "http2", "commit50", "commit99", "sync50", "sync99"]
    told = {"age": ages, **{name: [0.25] * len(ages) for name in names}}
    page.route("**/_/rates", lambda route: route.fulfill(json=told))
    page.route("**/metrics", lambda route: route.fulfill(status=404, body=""))
    stop_clock(page)  # the next poll would replace the latest value
    page.goto(calm.nodes[1].url + "/_/ui/")
    see(page.locator("#chart-commit li", has_text="Median"), "250 ms")
    page.get_by_text("1 hour").click()
    expect(page.locator("#chart-commit canvas")).to_be_visible()
    page.unroute_all()
    real = ask("GET", calm.nodes[1].url + "/_/rates").json()
    assert {"age", *names} <= set(real)


def test_a_replay_is_not_traffic(tmp_path: Path, page: Any) -> None:
    with local_cluster(tmp_path, 1, *LONG_REQUESTS) as cluster:
        node = cluster.nodes[1]
        for number in range(50):
            assert node.put(f"k{number}", b"v").status == 204
        node.kill()
        node.start()
        node.wait_ready()
        recorded = await_rates(node)["writes"]
        stop_clock(page)  # the next poll would replace the latest value
        page.goto(node.url + "/_/ui/")
        chart = page.locator("#chart-keys")
        expect(chart).to_be_visible()
        writes = chart.locator("li", has_text="Writes").locator("output")
        expect(writes).to_have_text(re.compile("^[0\u2013]$"))
        assert not any(recorded)


def test_a_plain_backup(calm: LocalCluster, page: Any) -> None:
    page.goto(calm.nodes[1].url + "/_/ui/")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download a backup").click()
    assert download.value.suggested_filename.endswith(".backup")


def test_a_refused_backup_says_why(calm: LocalCluster, page: Any) -> None:
    refusal = {"status": 503, "json": {"detail": "too many backups are open"}}
    page.route("**/_/snapshot", lambda route: route.fulfill(**refusal))
    page.goto(calm.nodes[1].url + "/_/ui/")
    page.get_by_role("button", name="Download a backup").click()
    see(notification(page), "not downloaded: too many backups are open.")


SLOW_BACKUP = """
{
  const fetch = window.fetch;
  window.fetch = async (url, options) => {
    const answer = await fetch(url, options);
    if (!String(url).endsWith("/_/snapshot")) return answer;
    return new Response(new ReadableStream({
      start(body) {
        window.__backup = body;
        options.signal.onabort = () => body.error(options.signal.reason);
      },
    }), answer);
  };
}
"""
"""Lets a test send the body of a backup, through `window.__backup`."""


def test_a_backup_that_is_cut_or_hangs_says_so(calm: LocalCluster, page: Any) -> None:
    stop_clock(page)
    page.add_init_script(SLOW_BACKUP)
    page.goto(calm.nodes[1].url + "/_/ui/")
    button = page.get_by_role("button", name="Download a backup")
    button.click()
    see(notification(page), "is being downloaded")
    page.evaluate("window.__backup.error(new TypeError('network error'))")
    see(notification(page), "not downloaded: the backup was interrupted.")

    button.click()
    see(notification(page), "is being downloaded")
    for _ in range(3):  # a slow download goes on
        page.clock.fast_forward(10_000)
        page.evaluate("window.__backup.enqueue(new Uint8Array(1))")
    expect(button).to_be_disabled()
    page.clock.fast_forward(15_000)
    see(notification(page), "not downloaded: the backup was interrupted.")

    page.route("**/_/snapshot", lambda _: None)
    button.click()
    page.clock.fast_forward(15_000)
    see(notification(page), "not downloaded: this member did not respond in time.")
    expect(button).to_be_enabled()


def test_a_download_beside_an_encrypted_backup(calm: LocalCluster, page: Any) -> None:
    page.goto(calm.nodes[1].url + "/_/ui/")
    report_backup(page, {**BACKUP, "encrypted": True})
    see(page.get_by_role("region", name="Continuous backup"), "Last backup")
    with page.expect_download():
        page.get_by_role("button", name="Download a backup").click()
    see(page.locator("body"), "it is not encrypted")


def test_continuous_backup(calm: LocalCluster, page: Any) -> None:
    card = page.get_by_role("region", name="Continuous backup")
    page.goto(calm.nodes[1].url + "/_/ui/")
    see(page.locator("#headline"), "All 3")
    expect(card).to_have_count(0)
    backup = {**BACKUP, "age_seconds": None, "full_age_seconds": None}
    report_backup(page, backup)
    see(card, "Last backupnone yet")
    see_state(card, "warn")
    backup |= FAILING_BACKUP
    see(card, MARKUP)
    see(card, "Last backup12 min ago")
    see(card, "1 period cannot be restored")
    see_state(card, "bad")
    backup |= BACKUP
    see(card, "Last backup2.0 s ago")
    see_state(card, "good")
    expect(page.locator("#continuous-problem")).to_be_hidden()
    expect(event(page, "Continuous backup works again")).to_be_visible()


def test_page_of_a_follower(calm: LocalCluster, page: Any) -> None:
    leader = calm.leader()
    other = next(node for node in calm.nodes.values() if node is not leader)
    page.goto(other.url + "/_/ui/")
    see(page.locator("#pulse"), f"Live from member {other.number}")
    see(page.locator("#headline"), "All 3 members are connected")
    see(page.locator(f'#members tr[data-id="{leader.number}"] .badge'), "leader")


def test_member_stops_and_restarts(tmp_path: Path, page: Any) -> None:
    with steady_cluster(tmp_path) as cluster:
        leader = cluster.leader()
        page.goto(leader.url + "/_/ui/")
        see(page.locator("#headline"), "All 3")
        other = next(n for n in cluster.nodes.values() if n is not leader)
        other.stop()
        see(page.locator("#headline"), f"Member {other.number} cannot be reached")
        see(page.locator("#subline"), "The other 2 of 3 voters are a majority")
        see_state(page.locator("#health"), "warn")
        row = page.locator(f'#members tr[data-id="{other.number}"]')
        see(row, "disconnected")
        see(event(page, "cannot be reached"), f"Member {other.number}")
        down = page.locator('.ring .link[data-state="down"]')
        expect(down.first).to_be_visible(timeout=PATIENCE_MS)
        page.get_by_role("button", name=f"Remove member {leader.number}").click()
        see(page.get_by_role("dialog"), "cannot be reached, so the rest would be no")
        page.keyboard.press("Escape")
        leader.put("k", b"v")
        other.start()
        other.wait_ready()
        see(page.locator("#headline"), "All 3")
        see(event(page, "is connected again"), f"Member {other.number}")


def test_leader_is_killed(tmp_path: Path, page: Any) -> None:
    with local_cluster(tmp_path, 3) as cluster:
        leader = cluster.leader()
        other = next(n for n in cluster.nodes.values() if n is not leader)
        page.goto(other.url + "/_/ui/")
        see(page.locator("#headline"), "All 3")
        leader.kill()
        see(page.locator("#headline"), f"Member {leader.number} cannot be reached")
        see(event(page, "was elected leader in term"), "Member")
        third = next(n for n in cluster.nodes.values() if n not in (leader, other))
        # The majority stops, and the leader with it.
        third.kill()
        see(page.locator("#headline"), "No majority of voters can be reached")
        see_state(page.locator("#health"), "bad")
        other.kill()
        see(page.locator("#headline"), f"Member {other.number} does not respond")
        see(page.locator("#pulse"), "No response")
        other.start()
        see(event(page, "responds again"), f"Member {other.number}")


def test_member_hangs(tmp_path: Path, page: Any) -> None:
    """Its sockets stay open, but it sends nothing."""
    with steady_cluster(tmp_path) as cluster:
        leader = cluster.leader()
        page.goto(leader.url + "/_/ui/")
        see(page.locator("#headline"), "All 3")
        other = next(n for n in cluster.nodes.values() if n is not leader)
        other.signal(signal.SIGSTOP)
        try:
            see(page.locator("#headline"), f"Member {other.number} cannot be reached")
        finally:
            other.signal(signal.SIGCONT)
        see(page.locator("#headline"), "All 3")


def test_leader_is_partitioned(tmp_path: Path, browser: Any) -> None:
    """Its process and its page continue: each side shows what it knows."""
    with (
        parted_cluster(tmp_path, 3) as cluster,
        open_page(browser) as cut_off,
        open_page(browser) as page,
    ):
        leader = cluster.leader()
        until(lambda: leader.put("k", b"before").status == 204, "a write succeeds")
        leader = cluster.leader()
        other, third = (n for n in cluster.nodes.values() if n is not leader)
        for seen, node in ((cut_off, leader), (page, other)):
            seen.goto(node.url + "/_/ui/")
            see(seen.locator("#headline"), "All 3")
        cluster.part(leader.number)
        see(cut_off.locator("#headline"), "No majority of voters can be reached")
        see(cut_off.locator("#subline"), "1 of 3 voters can be reached from")
        see(cut_off.locator("#pulse"), f"Live from member {leader.number}")
        see(event(cut_off, "and there is no other"), f"Member {leader.number} is no")
        # Actions that require a leader are not offered.
        for name in ("Make leader", "Remove member"):
            for button in cut_off.get_by_role("button", name=name).all():
                expect(button).to_be_disabled()
        see(page.locator("#headline"), f"Member {leader.number} cannot be reached")
        see(page.locator("#subline"), "reads and writes continue")
        see(event(page, "was elected leader"), "Member")
        links = page.locator('.ring .link[data-state="down"]')
        expect(links).to_have_count(2, timeout=PATIENCE_MS)
        until(lambda: other.put("k", b"after").status == 204, "a write succeeds")
        cluster.heal()
        for seen in (cut_off, page):
            see(seen.locator("#headline"), "All 3")
            see(event(seen, "is connected again"), "Member")

        def read() -> Answer | None:
            answer = ask("GET", leader.url + "/k")
            return answer if answer.status < 500 else None

        assert until(read, "the former leader serves reads").body == b"after"
        assert third.process is not None and third.process.poll() is None


def test_add_and_remove_members(tmp_path: Path, page: Any) -> None:
    with steady_cluster(tmp_path) as cluster:
        leader = cluster.leader()
        page.goto(leader.url + "/_/ui/")
        see(page.locator("#headline"), "All 3")
        four = cluster.join(4)
        page.get_by_text("Manage").click()
        page.get_by_role("button", name="Add a member").click()
        dialog = page.get_by_role("dialog")
        see(dialog, "learner")
        expect(dialog.get_by_label("Id")).to_have_value("4")
        url = dialog.get_by_label("Peer URL")
        url.fill("nonsense")
        dialog.get_by_role("button", name="Add member 4").click()
        see(dialog.get_by_role("alert"), "A member requires a valid peer URL")
        url.fill(four.peer_url)
        dialog.get_by_role("button", name="Add member 4").click()
        see(dialog, "Start member 4")
        see(dialog.locator("pre"), f"4={four.peer_url}")
        see(dialog.locator("pre"), "--join")
        expect(dialog.get_by_role("button", name="Cancel")).not_to_be_visible()
        dialog.get_by_role("button", name="Done").click()
        see(event(page, "Member 4 was added"), "as a learner")
        see(page.locator("#headline"), "Member 4 is waiting to start")
        page.context.grant_permissions(["clipboard-read"])
        page.locator("#waiting").get_by_role("button", name="Copy").click()
        copied = page.evaluate("navigator.clipboard.readText()")
        assert copied.startswith("kvdb --id 4 ") and copied.endswith(four.peer_url)
        four.start()
        four.wait_ready()
        see(event(page, "Member 4 has caught up"), "is now a voter")
        see(page.locator("#headline"), "All 4")
        see(page.locator("#alarms"), "A cluster of 4 voters tolerates no more failures")

        gone = next(n for n in (1, 2, 3) if n != leader.number)
        row = page.locator(f'#members tr[data-id="{gone}"]')
        row.get_by_role("button", name="Remove").click()
        see(dialog, f"Remove member {gone}?")
        see(dialog, "3 voters will remain, of which one may fail")
        expect(dialog.get_by_role("button", name="Cancel")).to_be_focused()
        page.keyboard.press("Escape")
        expect(page.locator("#confirm")).not_to_be_visible()
        assert len(ask("GET", leader.url + "/_/members").json()["members"]) == 4
        row.get_by_role("button", name="Remove").click()
        dialog.get_by_role("button", name=f"Remove member {gone}").click()
        see(event(page, "was removed"), f"Member {gone}")
        assert cluster.nodes[gone].wait() == 0
        see(page.locator("#headline"), "All 3")
        expect(page.locator("#members tr")).to_have_count(3)
        assert leader.status()["free_member_id"] == 5

        # The member that serves the page shows why it stops responding.
        page.get_by_role("button", name=f"Remove member {leader.number}").click()
        see(dialog, "It is the member that serves this page")
        dialog.get_by_role("button", name=f"Remove member {leader.number}").click()
        see(page.locator("#headline"), f"Member {leader.number} was removed")
        page.locator("#others").get_by_role("link", name="member 4").click()
        see(page.locator("#pulse"), "Live from member 4")


def test_leadership_transfer(tmp_path: Path, page: Any) -> None:
    with steady_cluster(tmp_path) as cluster:
        leader = cluster.leader()
        to = next(n for n in cluster.nodes.values() if n is not leader)
        page.goto(leader.url + "/_/ui/")
        row = page.locator(f'#members tr[data-id="{to.number}"]')
        row.get_by_role("button", name="leader").click()
        dialog = page.get_by_role("dialog")
        see(dialog, f"Member {leader.number} pauses writes")
        dialog.get_by_role("button", name="Hand over").click()
        see(row.locator(".badge"), "leader")
        see(event(page, "was elected leader"), f"Member {to.number}")
        until(lambda: to.status()["role"] == "leader", "it leads")
