"""A full disk lacks the space for the history of a large deletion, so it gets parts."""

import pytest

from kvdb.api.queries import deletion
from kvdb.common.key_range import ALL_KEYS, KeyRange, one_key
from kvdb.common.lanes import Turns
from kvdb.common.tasks import start
from kvdb.core.database import NoSpaceForHistory
from kvdb.core.node.storage import write_gate
from kvdb.core.store import transactor
from kvdb.core.store.commands import EndLease, GrantLease, OutcomeStatus
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from tests.core.node.cluster import Cluster
from tests.core.node.full_disk import fill_disk
from tests.support.lease_ends import end_lease


@pytest.mark.parametrize(
    ("limit", "value"), [("MAX_CHANGED_KEYS", 20), ("MAX_REPLACED_BYTES", 200)]
)
def test_a_full_disk_takes_a_large_deletion_only_in_parts(monkeypatch, limit, value):
    monkeypatch.setattr(write_gate, limit, value)
    monkeypatch.setattr(deletion, "KEYS_IN_PART", 10)
    cluster, results = Cluster(1), []
    node = cluster.leader()
    node.write(Transaction(success=[PutKey(b"%02d" % n, b"value") for n in range(60)]))
    cluster.run(1)
    fill_disk(cluster, node)
    nested = Transaction(failure=[Transaction(success=[DeleteKeys(ALL_KEYS)])])
    node.write(nested).addBoth(results.append)
    for keys in (KeyRange(b"", b"20"), ALL_KEYS):
        done = deletion.delete_range(node, keys, Turns(cluster.clock))
        done.addBoth(results.append)
        cluster.run(2)
    refused, small, large = results
    assert refused.check(NoSpaceForHistory)
    assert (small.deleted, small.parts, large.deleted, large.parts) == (20, 1, 40, 4)


def test_a_full_disk_ends_a_large_lease_in_small_parts(monkeypatch):
    monkeypatch.setattr(transactor, "MAX_CHANGED_KEYS", 20)
    cluster = Cluster(1)
    node = cluster.leader()
    for lease in 1, 2:
        node.write(GrantLease(lease, 600))
        puts = [PutKey(b"%d/%d" % (lease, n), b"", lease) for n in range(60)]
        cluster.result(node.write(Transaction(success=puts)))
    assert cluster.result(node.write(EndLease(1))).status is OutcomeStatus.DONE
    fill_disk(cluster, node)
    before = node.store.revision
    assert cluster.result(start(end_lease(node, 2))).revision == before + 3
    assert not node.store.leases.by_id


def test_long_values_count_however_they_are_deleted_and_go_one_by_one(monkeypatch):
    monkeypatch.setattr(write_gate, "MAX_REPLACED_BYTES", 200)
    cluster = Cluster(1)
    node = cluster.leader()
    puts = [PutKey(key, bytes(300)) for key in (b"a", b"b")]
    cluster.result(node.write(Transaction(success=puts)))
    fill_disk(cluster, node)
    singles = Transaction(success=[DeleteKeys(one_key(put.key)) for put in puts])
    with pytest.raises(NoSpaceForHistory):
        cluster.result(node.write(singles))
    done = deletion.delete_range(node, ALL_KEYS, Turns(cluster.clock))
    assert cluster.result(done).parts == 2
