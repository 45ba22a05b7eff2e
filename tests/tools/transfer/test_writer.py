"""The rules of the writer hold for writes and deletions, alone and in batches."""

import pytest

from kvdb.client.testing import FakeCluster
from kvdb.tools.transfer.writer import IF_UNCHANGED, Fate, Step, Writer, WriteRules


@pytest.fixture
def cluster():
    """/plain is of revision 2, /leased of revision 3, and /changed of revision 4."""
    cluster = FakeCluster(1)
    client = cluster.client()
    cluster.run(client.put("/plain", "old"))
    cluster.run(client.put("/leased", "old", ttl=600))
    cluster.run(client.put("/changed", "old"))
    return cluster


@pytest.mark.parametrize("value", [b"new", None])
@pytest.mark.parametrize(
    ("rules", "kept"),
    [
        (WriteRules(), []),
        (IF_UNCHANGED, [b"/changed"]),
        (WriteRules(keep_leased=True), [b"/leased"]),
        (WriteRules(keep_changed_after=3), [b"/changed"]),
        (WriteRules(keep_changed=True, keep_leased=True), [b"/leased", b"/changed"]),
    ],
)
def test_the_rules_decide_which_keys_are_kept(cluster, rules, kept, value):
    client = cluster.client()
    seen = {b"/plain": 2, b"/leased": 3, b"/changed": 0}
    writer = Writer(client, rules)
    cluster.run(writer.write(Step(key, value, at) for key, at in seen.items()))
    assert writer.tally.keys[Fate.CONFLICT] == kept
    for key in seen:
        found = cluster.run(client.get(key, default=None))
        assert (found and found.value) == (b"old" if key in kept else value)


def test_a_batch_has_no_more_conditions_than_members_accept(cluster):
    rules = WriteRules(keep_changed=True, keep_changed_after=4, keep_leased=True)
    steps = [Step(b"/%d" % number, b"", 0) for number in range(66)]
    client = cluster.client()
    cluster.run(Writer(client, rules).write(steps))
    assert cluster.run(client.get("/65")).revision == 4 + 2
