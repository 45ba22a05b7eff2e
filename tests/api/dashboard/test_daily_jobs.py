"""A user with a narrow role finds a key, sees what changed, and who holds a lock."""

import json
import re
from urllib.parse import parse_qs, quote, urlsplit

import pytest

from kvdb.client import sync, txn
from tests.api.dashboard.elements import expect, notification, open_key, see
from tests.api.dashboard.users import ROLES, sign_in
from tests.support.processes import PATIENCE, local_cluster
from tests.support.steady import LONG_REQUESTS

KEYS = 2500
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("jobs")
    (roles := directory / "access.toml").write_text(ROLES)
    options = "--access-file", str(roles), *LONG_REQUESTS
    with local_cluster(directory, 1, *options) as cluster:
        yield cluster.nodes[1]


@pytest.fixture(scope="module")
def root(node):
    with sync.Client(node.url, token="root.root", timeout=PATIENCE) as client:
        for first in range(0, KEYS, 100):
            numbers = range(first, first + 100)
            client.txn(
                [], [txn.Put(f"/shared/{n // 50}/k{n}", f"v{n}.") for n in numbers]
            )
        client.put("/shared/zz/New-Checkout", "on")
        client.put("/secret/new-checkout", "on")
        yield client


def search(page, text, in_values=False):
    page.get_by_label("Text to find").fill(text)
    page.get_by_label("Also in values").set_checked(in_values)
    page.get_by_role("button", name="Search", exact=True).click()


def view_of(prefix):
    return "#/keys?prefix=" + quote(prefix, safe="")


def is_later_page(url):
    query = parse_qs(urlsplit(url).query)
    return "start" in query and "delimiter" not in query


def test_a_search_covers_all_pages_that_the_user_may_read(node, root, page):
    sign_in(page, node, "ann", view_of("new-checkout"))
    page.get_by_role("button", name="Look for this text").click()
    note, found = page.locator("#search-note"), page.locator("#search-found li")
    see(note, re.compile(r"^Found 1 in the names of all 2,5\d\d keys.*you may read"))
    found.get_by_role("link", name="/shared/zz/New-Checkout").click()
    expect(page.get_by_label("Value", exact=True)).to_have_value("on")
    search(page, "v2499.")
    see(note, re.compile("^Found 0 in the names of all"))
    page.get_by_label("Also in values").check()
    expect(found).to_have_text(["/shared/49/k2499v2499."])
    search(page, "/k")
    see(note, re.compile(r"^Stopped at the limit of 500 results.* of 5\d\d of 2,5"))


@pytest.mark.parametrize("status", [403, 410])
def test_a_refusal_or_a_compaction_is_not_an_empty_result(node, root, page, status):
    sign_in(page, node, "ann", view_of("/shared/"))
    page.route(is_later_page, lambda route: route.fulfill(status=status, json={}))
    search(page, "checkout")
    see(
        page.locator("#search-note"),
        "incomplete. Found 0 in the names of 1,000 of 2,501",
    )
    see(page.locator("#search-problem"), "compacted" if status == 410 else "403")


def test_a_search_reads_one_revision_and_can_be_cancelled(node, root, page):
    sign_in(page, node, "ann", view_of("/shared/"))
    page.route(is_later_page, lambda _: None)
    with page.expect_request(lambda request: is_later_page(request.url)) as asked:
        search(page, "/k1000")
    note = page.locator("#search-note")
    see(note, "Searching… Found 1 in the names of 1,000 of")
    [revision] = parse_qs(urlsplit(asked.value.url).query)["revision"]
    page.get_by_role("button", name="Cancel").click()
    see(note, re.compile(f"^Cancelled.* 1,000 of .*revision {revision}"))


def test_results_and_differences_stay_text(node, root, page):
    key = f"/app/text/{MARKUP}\u202e"
    root.put(key, "old")
    root.put(key, f"\x1b{MARKUP}")
    root.put("/app/text/binary", b"\xff" + MARKUP.encode())
    sign_in(page, node, "bob", view_of("/app/text/"))
    search(page, "<IMG src=x onerror=alert(", in_values=True)
    found = page.locator("#search-found li")
    text = rf"/app/text/{MARKUP}\u{{202e}}\u{{1b}}{MARKUP}"
    expect(found).to_have_text([text, rf"/app/text/binary\xff{MARKUP}"])
    found.first.get_by_role("link").click()
    expect(page.locator("#history ins")).to_have_text(rf"+\u{{1b}}{MARKUP}")
    expect(page.locator("main img")).to_have_count(0)


def test_a_search_finds_the_text_that_the_page_shows(node, root, page):
    root.put("/app/shown/compact", '{"pool":50,"x":"\u202e"}')
    root.put("/app/shown/spaced", '{ "pool" : 50 , "tags" : [ ] }')
    root.put("/app/shown/other", '{"pool":5}')
    root.put("/app/shown/escapes", "a\x1bb")
    root.put(b"/app/shown/\xff", "")
    sign_in(page, node, "bob", view_of("/app/shown/"))
    for text, names in [
        ('"pool": 50,', ["compact", "spaced"]),
        ('"pool":5', ["compact", "other"]),
        ('  "tags": []', ["spaced"]),
        (r'"x": "\u{202e}"', ["compact"]),
        (r"a\u{1b}b", ["escapes"]),
        (r"shown/\xff", [r"\xff"]),
    ]:
        search(page, text, in_values=True)
        expect(page.locator("#search-found a")).to_have_text(
            [f"/app/shown/{name}" for name in names]
        )


def test_the_history_and_a_restore_show_the_lines_that_differ(node, root, page):
    key, big = "/app/json/k", 2**70 + 1
    for limit in range(12):
        root.put(
            key, json.dumps({**dict.fromkeys("abcdefgh", 0), "limit": big + limit})
        )
    sign_in(page, node, "bob", view_of("/app/json/"))
    open_key(page, key)
    rows = page.locator("#history li")

    def shows(place, before, after):
        changed = place.locator("del, ins")
        expect(changed).to_have_text(
            [f'\u2212 "limit": {big + before}', f'+ "limit": {big + after}']
        )

    shows(rows.first, 10, 11)
    rows.last.get_by_text("What changed").click()  # its predecessor is on the next page
    shows(rows.last, 1, 2)
    rows.last.get_by_role("button").click()
    dialog = page.get_by_role("dialog")
    shows(dialog, 11, 2)
    expect(dialog.locator(".difference > :first-child")).to_have_text(
        "1 line added, 1 removed."
    )
    root.put(key, json.dumps({**dict.fromkeys("abcdefgh", 0), "limit": big + 20}))
    shows(rows.first, 11, 20)
    dialog.get_by_role("button", name="Restore").click()
    see(notification(page), "Nothing was written")
    shows(dialog, 20, 2)
    dialog.get_by_role("button", name="Restore").click()
    see(notification(page), "Saved")
    assert json.loads(root.get(key).value)["limit"] == big + 2


@pytest.mark.parametrize(
    ("before", "after", "said"),
    [
        ('{"a":1}', '{ "a": 1 }', "Only white space differs."),
        ("a\n", "a\r\n", "Only white space differs."),
        ("a", "a", "The values are the same."),
        (b"\xff", b"ab", "not both text: 1 bytes before, and 2 after."),
        ("a\n" * 2**19, "b\n" * 2**19, "1,048,576 bytes before"),
        ("a\nb\n" * 2**15, "a\n" * 2**15 + "b\n" * 2**15, "too many lines"),
    ],
    ids=["json", "line ends", "same", "binary", "large", "slow"],
)
def test_differences_that_are_told_in_words(node, root, page, before, after, said):
    root.put("/app/words/k", before)
    root.put("/app/words/k", after)
    sign_in(page, node, "bob", view_of("/app/words/") + "&key=%2Fapp%2Fwords%2Fk")
    see(page.locator("#history li").first, said)


@pytest.mark.parametrize(
    ("before", "after", "lines"),
    [
        (
            '{\n    "a": 1,\n    "b": 2\n}',
            '{\n    "a": 1\n    "b": 2\n}',
            ["1,$", "1$"],
        ),
        ('{"a":"b c"}', '{"a":"bc"}', ['"b c"', '"bc"']),
        (
            "\u0633" * 60_000 + "old" + "\u0644" * 60_000,
            "\u0633" * 60_000 + "new" + "\u0644" * 60_000,
            [
                rf"\[59,900 characters\].{{100}}{word}.{{297}}\["
                for word in ("old", "new")
            ],
        ),
    ],
    ids=["broken json", "space in a string", "long line"],
)
def test_only_the_edit_is_shown(node, root, page, before, after, lines):
    root.put("/app/edit/k", before)
    root.put("/app/edit/k", after)
    sign_in(page, node, "bob", view_of("/app/edit/") + "&key=%2Fapp%2Fedit%2Fk")
    row = page.locator("#history li").first
    expect(row.locator("del, ins")).to_have_text([re.compile(one) for one in lines])
    expect(row).not_to_contain_text("Only white space")


def test_a_locks_line_is_ordered_beyond_the_size_of_a_page(node, root, page):
    lease = root.create_lease(600)
    for number in range(60, 0, -1):
        root.put(f"/app/lock/{number:02}", f"worker {number}", lease=lease)
    sign_in(page, node, "bob", view_of("/app/lock/"))
    rows = page.locator("#keys tr")
    see(rows.first, "worker 1")
    page.get_by_label("Order").select_option("creation")
    see(rows.first, re.compile(r"\d+ min leftworker 60"))
    see(page.locator("#live"), "Live")
    root.put("/app/lock/00", "newcomer", ttl=80)
    see(rows.last, re.compile(r"\d+ s leftnewcomer"))
    root.delete("/app/lock/60")
    see(rows.first, "worker 59")
    page.reload()
    see(rows.first, "worker 59")
    expect(page.get_by_label("Order")).to_have_value("creation")
