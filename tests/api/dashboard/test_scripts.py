"""The page's functions that do not use the document, called in the browser."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from kvdb.core.health import Condition
from tests.api.dashboard.browser import open_page
from tests.support.processes import LocalCluster


@pytest.fixture(scope="module")
def call(calm: LocalCluster, browser: Any) -> Iterator[Any]:
    """
    Call a function of a module; `undefined` becomes None.  All tests share a page.
    """
    with open_page(browser) as page:
        page.goto(calm.nodes[1].url + "/_/ui/")

        def ask(module: str, body: str, argument: Any = None) -> Any:
            return page.evaluate(
                f"""async (a) => {{ const m = await import("/_/ui/{module}.js");
                    return ({body}); }}""",
                argument,
            )

        yield ask


READING = """\
# TYPE t counter
t{a="x",b="say \\"hi\\" \\\\ {}, \\n"} 3
t{a="y"} 4 1700000000000
h_bucket{le="0.1"} 10
h_bucket{le="0.2"} 30
h_bucket{le="+Inf"} 40
nothing{broken
plain 1.5e3
nan NaN
"""


def test_prometheus_text(call: Any) -> None:
    labels = call("metrics", "m.parse(a).get('t')[0].labels", READING)
    assert labels == {"a": "x", "b": 'say "hi" \\ {}, \n'}
    assert call("metrics", "m.total(m.parse(a), 't')", READING) == 7
    assert call("metrics", "m.total(m.parse(a), 't', (l) => l.a === 'y')", READING) == 4
    assert call("metrics", "m.total(m.parse(a), 'plain')", READING) == 1500
    assert call("metrics", "m.total(m.parse(a), 'none')", READING) is None
    assert call("metrics", "m.parse(a).has('nothing')", READING) is False


def test_rates(call: Any) -> None:
    assert call("metrics", "m.perSecond(10, 30, 2)") == 10
    assert call("metrics", "m.perSecond(30, 10, 2)") is None, "it was reset"
    assert call("metrics", "m.perSecond(null, 10, 2)") is None
    assert call("metrics", "m.perSecond(1, 2, 0)") is None


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        ([0, 0, 0], [10, 20, 20], [0.1, 0.198]),
        ([0, 0, 0], [0, 100, 100], [0.15, 0.199]),
        ([5, 5, 5], [5, 5, 5], [None, None]),
        ([0, 0, 0], [0, 0, 10], [0.2, 0.2]),  # beyond the last bound
        ([9, 9, 9], [1, 1, 1], [None, None]),  # it was reset
        ([0, 0, 0], [99, 99, 100], [pytest.approx(0.0505, abs=1e-4), 0.1]),
    ],
)
def test_quantiles(call: Any, before: Any, now: Any, expected: Any) -> None:
    got = call(
        "metrics",
        """m.quantiles(...a.map((v) => new Map(v.map((n, i) =>
            [[0.1, 0.2, Infinity][i], n]))), [0.5, 0.99])""",
        [before, now],
    )
    assert got == [
        value if value is None else pytest.approx(value) for value in expected
    ]


def test_bytes_as_text(call: Any) -> None:
    assert call("bytes", "m.percent('/a/..\\xff%')") == "%2Fa%2F..%FF%25"
    every = "Array.from({length: 256}, (_, i) => String.fromCharCode(i)).join('')"
    assert call("bytes", f"m.unpercent(m.percent({every})) === {every}")
    assert call("bytes", f"m.toBinary(m.fromBase64(btoa({every}))) === {every}")
    assert call("bytes", "m.unpercent('/ü')") == "/\xc3\xbc"
    assert call("bytes", "m.fromBase64('a*')") is None
    assert call("bytes", "m.toText(new Uint8Array([255]))") is None
    assert call("bytes", "m.toText(new Uint8Array([0xef, 0xbb, 0xbf]))") == "\ufeff"
    assert call("bytes", "m.readable('/\\xff\\x00')") == "/\\xff\\x00"
    assert call("bytes", "m.readable('/\\xc3\\xbc')") == "/ü"
    # A key is shown in the order in which it is written, with all characters visible.
    assert call("bytes", "m.readable(m.toBinary(m.fromText(a)))", "/\u202egpj.exe") == (
        "/\\u{202e}gpj.exe"
    )
    joined = "/\u05e9\u200d\U0001f3f3\x85\u2028"
    assert call("bytes", "m.readable(m.toBinary(m.fromText(a)))", joined) == (
        "/\u05e9\u200d\U0001f3f3\\u{85}\\u{2028}"
    )
    plain = "['a\\n\\tb', 'a\\rb', 'a\\0b', ''].map(m.isPlain)"
    assert call("bytes", plain) == [True, False, False, True]
    dump = call("bytes", "m.hexdump(new Uint8Array([0x6b, 0, 0xff]), 2)")
    assert dump.split() == ["0000", "6b", "00", "k·"]


def test_result_of_a_write_by_status(call: Any) -> None:
    """A failure is certain only if kvdb itself reported it."""
    unknown = "a.map(([status, own]) => new m.Problem(status, '', { own }).unknown)"
    told = [[0, False], [502, False], [503, False], [504, True], [500, True]]
    assert call("api", unknown, told) == [True] * 5
    told = [[503, True], [507, True], [412, True], [429, False]]
    assert call("api", unknown, told) == [False] * 4


def test_time_span_of_charts(call: Any) -> None:
    """At least a minute, even for a single point; at most the chosen time."""
    assert call("charts", "m.shownSpan([0, 4000], 3600)") == [400, 4000]
    spans = "[[1000], [1000, 1010], [0, 400, 1000]].map((one) => m.shownSpan(one))"
    assert call("charts", spans) == [[940, 1000], [950, 1010], [700, 1000]]


def test_chart_memory_is_bounded(call: Any) -> None:
    """Even if the clock is set back."""
    held = """(() => { const c = new m.Charts(() => null); let most = [0, 0, 0];
        const note = () => { most = most.map((n, i) => Math.max(n, c.held[i])); };
        for (let at = 1; at < 2000; at += 1) { c.add(2 * at, at, null); note(); }
        for (let at = 1; at < 2000; at += 1) { c.add(20 * at, at, null); note(); }
        for (let at = 1; at < 500; at += 1) { c.addGap(40000 + at); note(); }
        for (let at = 1; at < 500; at += 1) { c.add(2 * at, at, null); note(); }
        for (let at = 900; at > 1; at -= 1) { c.add(at, at, null); note(); }
        return [...most, ...c.held]; })()"""
    samples, points, in_an_hour, *at_last = call("charts", held)
    assert samples <= 7
    assert points == 200
    assert in_an_hour == 400
    assert at_last[:2] == [1, 1], "what is drawn is of one time"
    shown = """(() => { for (let at = 0; at < 1000; at += 1) m.tell("good", `${at}`);
        return document.getElementById("events").children.length; })()"""
    assert call("events", shown) == 200


def member(number: int, **more: Any) -> dict[str, Any]:
    """An entry of /_/status, with member 1 as leader."""
    made = {
        "id": number,
        "url": f"http://h:{number}",
        "role": "leader" if number == 1 else "follower",
        "match_index": 100,
        "lag": 0,
        "connected": None if number == 1 else True,
    }
    return {**made, **more}


def status(*members: dict[str, Any], **more: Any) -> dict[str, Any]:
    made = {
        "id": 1,
        "role": "leader",
        "leader": 1,
        "term": 3,
        "commit_index": 100,
        "applied_index": 100,
        "alarms": [],
        "members": members,
    }
    return {**made, **more}


REPORT = {"age_seconds": 0.5, "term": 3, "applied_index": 90}
UNKNOWN: dict[str, Any] = dict.fromkeys(
    (
        "client_url",
        "term",
        "last_index",
        "applied_index",
        "version",
        "links",
        "age_seconds",
    )
)


@pytest.mark.parametrize(
    ("told", "state", "headline"),
    [
        (status(member(1)), "good", "The only member is healthy"),
        (status(*map(member, (1, 2, 3))), "good", "All 3 members are connected"),
        (
            status(member(1), member(2, **UNKNOWN), member(3, **UNKNOWN)),
            "good",
            "All 3 members are connected",
        ),
        (
            status(member(1), member(2), member(3, connected=False)),
            "warn",
            "Member 3 cannot be reached",
        ),
        (
            status(member(1), member(2), member(3, **{**REPORT, "age_seconds": 9})),
            "warn",
            "Member 3 cannot be reached",
        ),
        (
            status(member(1), *(member(n, connected=False) for n in (2, 3))),
            "bad",
            "No majority of voters can be reached",
        ),
        (
            status(*map(member, (1, 2, 3)), leader=None, role="candidate"),
            "bad",
            "No leader is known",
        ),
        (
            status(*map(member, (1, 2, 3)), member(4, role="learner")),
            "good",
            "Member 4 is joining",
        ),
        (
            status(member(1), member(2, role="learner", connected=False)),
            "warn",
            "Member 2 is joining, but not connected",
        ),
        (
            status(member(1), member(2, role="learner", replica=True)),
            "good",
            "All 2 members are connected",
        ),
        (
            status(member(1), member(2, role="learner", replica=True, connected=False)),
            "good",
            "All voters are connected, but not replica 2",
        ),
        (
            status(*map(member, (1, 2, 3)), alarms=["full"]),
            "bad",
            "There are active alarms",
        ),
        *(
            (
                status(member(1), member(2), member(3, conditions=[condition.value])),
                "warn",
                "Member 3 is not healthy",
            )
            for condition in Condition
        ),
    ],
)
def test_verdicts(call: Any, told: Any, state: str, headline: str) -> None:
    got = call("cluster_view", "m.verdict(a, m.picture(a))", told)
    assert got[:2] == [state, headline]


def test_a_member_without_reports_is_silent(call: Any) -> None:
    """Unless its connection is lost, or so new that no report has arrived yet."""
    states = call(
        "cluster_view",
        """(() => { let seen = null; return a.map((one) => {
            seen = m.picture(one, seen); return seen.members[1].state; }); })()""",
        [
            status(member(1), member(2)),
            status(member(1), member(2, **REPORT)),
            status(member(1), member(2, **{**REPORT, "age_seconds": 4.5})),
            status(member(1), member(2, **UNKNOWN)),
            status(member(1), member(2, connected=False)),
            status(member(1), member(2)),
            status(member(1), member(2, **REPORT)),
        ],
    )
    assert states == ["up", "up", "silent", "silent", "down", "up", "up"]


@pytest.mark.parametrize(
    ("two", "three", "expected"),
    [
        ({}, {}, "unknown"),
        ({**REPORT, "links": [1, 3]}, {**REPORT, "links": [1, 2]}, "up"),
        ({**REPORT, "links": [1, 3]}, {}, "up"),
        ({**REPORT, "links": [1, 3]}, {**REPORT, "links": [1]}, "down"),
        ({**REPORT, "links": [1]}, {**REPORT, "links": [1]}, "down"),
        ({**REPORT, "links": [3], "age_seconds": 60}, {}, "unknown"),
    ],
)
def test_links_between_other_members(
    call: Any, two: Any, three: Any, expected: str
) -> None:
    told = status(member(1), member(2, **two), member(3, **three))
    links = call("cluster_view", "m.picture(a).links", told)
    found = next(link["state"] for link in links if (link["a"], link["b"]) == (2, 3))
    if two.get("age_seconds", 0) > 5:
        assert found in ("unknown", "down")
    else:
        assert found == expected


def test_reports_of_members(call: Any) -> None:
    """What a follower knows about the others, from their reports."""
    told = status(
        member(1, role="follower", match_index=None, lag=None),
        member(2, role="leader", match_index=None, last_index=104, lag=None, **REPORT),
        member(3, client_url="javascript:alert(1)", match_index=None, lag=None),
        leader=2,
        role="follower",
    )
    seen = call("cluster_view", "JSON.parse(JSON.stringify(m.picture(a)))", told)
    one, two, three = seen["members"]
    assert (one["applied"], one["term"], one["own"]) == (100, 3, True)
    assert (two["applied"], two["leads"], two["lag"]) == (90, True, 0)
    assert (two["match"], seen["last"]) == (104, 104)
    assert (three["page"], three["lag"], three["term"]) == (None, None, None)


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        (status(member(1)), status(member(1)), []),
        (
            status(*map(member, (1, 2)), leader=1),
            status(*map(member, (1, 2)), leader=2, term=4),
            ["Member 2 was elected leader in term 4"],
        ),
        (
            status(member(1), leader=1),
            status(member(1), leader=None),
            ["Member 1 is no longer the leader, and there is no other"],
        ),
        (
            status(member(1), leader=None),
            status(member(1), leader=None, term=4),
            ["Election in term 4"],
        ),
        (
            status(member(1)),
            status(member(1), member(2, role="learner")),
            ["Member 2 was added, as a learner: http://h:2"],
        ),
        (
            status(member(1), member(2, role="learner")),
            status(member(1), member(2)),
            ["Member 2 has caught up and is now a voter"],
        ),
        (
            status(member(1), member(2)),
            status(member(1)),
            ["Member 2 was removed"],
        ),
        (
            status(member(1), member(2)),
            status(member(1), member(2, connected=False)),
            ["Member 2 cannot be reached"],
        ),
        (
            status(member(1), member(2, **{**REPORT, "links": [1, 3]}), member(3)),
            status(member(1), member(2, **{**REPORT, "links": [1]}), member(3)),
            ["The link between 2 and 3 is down"],
        ),
    ],
)
def test_events(call: Any, before: Any, now: Any, expected: list[str]) -> None:
    got = call(
        "events",
        """await import("/_/ui/cluster_view.js").then((p) =>
            m.changes(...a.map((one) => p.picture(one))).map(([, text]) => text))""",
        [before, now],
    )
    assert got == expected


def test_a_leader_that_is_back_was_not_elected(call: Any) -> None:
    got = call(
        "events",
        """await import("/_/ui/cluster_view.js").then((p) => { let seen = null;
            return a.flatMap((one) => { const before = seen;
                seen = p.picture(one, before);
                return before ? m.changes(before, seen).map(([, text]) => text) : [];
            }); })""",
        [
            status(member(1), member(2), leader=2, term=3),
            status(member(1), member(2), leader=None, term=3),
            status(member(1), member(2), leader=2, term=3),
            status(member(1), member(2), leader=None, term=4),
            status(member(1), member(2), leader=2, term=4),
        ],
    )
    assert [text for text in got if "longer" not in text] == [
        "Member 2 is reachable again, and still the leader in term 3",
        "Member 2 was elected leader in term 4",
    ]


def test_alarms_that_differ_only_in_a_number_are_one(call: Any) -> None:
    got = call(
        "events",
        "m.alarmChanges(['silent for 1.5 s'], ['silent for 2.5 s', 'full'])",
    )
    assert got == [["bad", "Alarm: full"]]


def test_open_prefixes_are_bounded(call: Any) -> None:
    """The oldest one is closed, but none that leads to the new one."""
    opened = """(() => { const tree = new m.Tree("");
        for (const one of ["/", "/a/", "/a/b/"]) tree.open(one);
        for (let n = 0; n < 50; n += 1) tree.open(`/${n}/`);
        return ["", "/", "/a/", "/a/b/", "/0/", "/49/"]
            .map((one) => tree.level(one) !== null).concat(tree.levels.length); })()"""
    found = call("tree", opened)
    assert found == [True, True, False, False, False, True, 20]


def test_number_formats(call: Any) -> None:
    values = "[0, 0.0000042, 0.0021, 0.25, 3, 600, 9e3, 9e6, null].map(m.duration)"
    assert call("format", values) == [
        "0 µs",
        "4 µs",
        "2.1 ms",
        "250 ms",
        "3.0 s",
        "10 min",
        "3 hours",
        "104 days",
        "–",
    ]
    assert call("format", "[0, 1023, 1024, 20480, 2**21].map(m.bytes)") == [
        "0 B",
        "1023 B",
        "1.0 KiB",
        "20 KiB",
        "2.0 MiB",
    ]
    assert call("format", "[m.list([1]), m.list([1,2]), m.list([1,2,3])]") == [
        "1",
        "1 and 2",
        "1, 2 and 3",
    ]


@pytest.mark.parametrize(
    ("size", "down", "words"),
    [
        (3, [], "2 voters will remain, and none of them may fail."),
        (3, [2], "2 voters will remain, and none of them may fail."),
        (3, [3], "Member 3 cannot be reached, so the rest would be no majority."),
        (5, [3], "Member 3 cannot be reached, and no other may fail."),
        (6, [3], "Member 3 cannot be reached, and one more may fail."),
    ],
)
def test_the_effect_of_a_removal(
    call: Any, size: int, down: list[int], words: str
) -> None:
    told = status(*(member(n, connected=n not in down) for n in range(1, size + 1)))
    assert words in call("cluster_view", "m.afterRemoval(m.picture(a), 2)", told)


def test_a_lagging_revision_is_not_the_clusters(call: Any) -> None:
    lagging = {"replaying", "catching-up", "no-leader", "behind"}
    told = [{"revision": 7, "conditions": [one.value]} for one in Condition]
    revisions = call("cluster_view", "a.map(m.clusterRevision)", told)
    assert revisions == [None if one.value in lagging else 7 for one in Condition]


def test_reports_give_a_lagging_revision_away(call: Any) -> None:
    """Of a member that was frozen or cut off too briefly for a condition."""
    leaders = [
        member(1, **REPORT, revision=7),
        member(1, **REPORT, revision=1500),
        member(1, **UNKNOWN),
    ]
    told = [status(one, member(2), id=2, revision=7) for one in leaders]
    assert call("cluster_view", "a.map(m.clusterRevision)", told) == [7, None, None]


def test_names_keep_their_case_in_messages(call: Any) -> None:
    kept = [
        "http://db1:12379 is the peer URL of member 1",
        "ttl must be a number",
        "limit must be a number",
        "lease and ttl cannot be combined",
        "keep_lease requires a key",
        "db1.example.org is unknown",
        "kvdbctl has the details",
    ]
    assert call("format", "a.map(m.capital)", kept) == kept
    assert call("format", "m.capital('key not found')") == "Key not found"


def test_start_commands_are_quoted(call: Any) -> None:
    founder = {"id": 1, "url": "http://[::1]:22379", "voter": True}
    command = call("cluster_view", "m.startCommand(a, [a])", founder)
    assert command == "kvdb --id 1 --port 22380 \\\n  --cluster '1=http://[::1]:22379'"
