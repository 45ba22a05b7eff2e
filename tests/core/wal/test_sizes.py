"""The sizes by which the log is kept within its bound."""

import pytest

from kvdb.core.raft.messages import Entry
from kvdb.core.wal.log import WriteAheadLog
from tests.core.node.cluster import Cluster

VALUE_BYTES = 1000
ENTRIES = 40


@pytest.fixture
def wal():
    cluster = Cluster(0)
    disk = cluster.add(1).disk
    wal = WriteAheadLog.open(disk, "/log", cluster.clock, segment_bytes=8 << 10)
    for index in range(1, ENTRIES + 1):
        wal.append([Entry(term=1, index=index, data=bytes(VALUE_BYTES))], None)
    cluster.result(wal.sync())
    return wal


@pytest.mark.parametrize(("low", "high"), [(0, 40), (3, 4), (5, 33), (40, 40)])
def test_bytes_between_two_entries(wal, low, high):
    count = high - low
    assert count * VALUE_BYTES <= wal.bytes_between(low, high) <= count * 1200


def test_entries_outside_the_log_take_no_bytes(wal):
    wal.compact(20)
    assert wal.bytes_between(0, 99) == wal.bytes_between(20, ENTRIES)


def test_a_compaction_frees_what_was_predicted(wal):
    before = wal.file_bytes
    assert before > wal.size_bytes, "the unused ends of full segments count"
    for index in range(1, ENTRIES + 1, 3):
        expected = wal.file_bytes - wal.bytes_freed_by(index)
        wal.compact(index)
        assert wal.file_bytes == expected
    assert wal.file_bytes < before // 4
