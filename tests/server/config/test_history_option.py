"""The options `--history` and `--etcd-version`."""

import pytest
from twisted.python.usage import UsageError

from kvdb.core.node.settings import NO_HISTORY
from kvdb.server.config.options import Options
from tests.core.node.cluster import Cluster


def settings_of(*words):
    options = Options()
    options.parseOptions(words)
    return options.settings()


@pytest.mark.parametrize(
    ("text", "revisions", "seconds"),
    [
        ("500", 500, 0),
        ("0", 0, 0),
        ("none", NO_HISTORY, 0),
        ("1h", 0, 3600),
        ("1.5H", 0, 5400),
        ("1h30m0s", 0, 5400),
        ("7d", 0, 604_800),
        ("90 s", 0, 90),
    ],
)
def test_history_is_a_number_or_a_time(text, revisions, seconds):
    node = settings_of(f"--history={text}").node
    assert (node.history_revisions, node.history_seconds) == (revisions, seconds)


@pytest.mark.parametrize("text", ["0h", "10ms", "1h30", "h", "-1h", "1w", "1.5", "1MB"])
def test_other_history_is_refused(text):
    with pytest.raises(UsageError, match="such as 30m"):
        settings_of(f"--history={text}")


@pytest.mark.parametrize(("word", "compacted"), [("0", 0), ("none", 3)])
def test_0_keeps_all_history_and_none_keeps_none(word, compacted):
    options = Options()
    options.parseOptions(["--history", word])
    assert any("keeps all" in note for note in options.notes()) == (word == "0")
    cluster = Cluster(1, history_revisions=options.settings().node.history_revisions)
    node = cluster.leader()
    for value in (b"1", b"2"):
        cluster.put(node, b"k", value)
    cluster.run(0.3)
    assert node.store.compacted_revision == compacted


def test_the_reported_version_is_three_numbers():
    assert settings_of("--etcd-version=3.5.21").etcd_version == "3.5.21"
    for text in ("3.6", "v3.6.0", "2.3.8", "3.6.0-rc.1"):
        with pytest.raises(UsageError, match="not a release of etcd v3"):
            settings_of(f"--etcd-version={text}")
