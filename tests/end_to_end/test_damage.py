"""
Real members with `--rejoin`, one of which has one damaged block or file.

Each case starts a fresh copy of a stopped cluster, so none meets the bound on
replacements in a row, and each finds the same files.
"""

from __future__ import annotations

import contextlib
import enum
import http.client
import os
import random
import shutil
from pathlib import Path

import pytest

from kvdb.core.wal.log import SEGMENT_BYTES
from kvdb.core.wal.records import RecordType
from tests.end_to_end.damages import (
    flip,
    flip_in_last_batch,
    record_offsets,
    repeat_hard_state,
    table_blocks,
)
from tests.support.processes import local_cluster, until

pytestmark = pytest.mark.slow

OPTIONS = ("--rejoin", "--tick=30")  # most of a case's time is spent on timers
VALUES = {f"key-{n}": random.Random(n).randbytes(1500) for n in range(30)}
DAMAGED = 3
"""The member whose data is damaged."""

FAILED_STARTS = 3
"""The exits in a row after which a member counts as refused."""

REFUSALS = (
    "unsupported format_version",
    "they are parts of different data directories",
    "is not named like a file of the log",
    "/moves is damaged",
)
"""Parts of the last lines with which a refused member explains its exit."""


class Outcome(enum.Enum):
    HARMLESS = "the member serves with its id"
    REJOINS = "the member serves with a new id, and its old data is kept"
    REFUSED = "the member does not start, and its data stays in place"


HARMLESS, REJOINS, REFUSED = Outcome


def largest(data, pattern):
    return max(data.glob(pattern), key=os.path.getsize)


def flipped(pattern, offset=None):
    """Flip a bit in a file, by default in its middle."""

    def damage(data):
        path = largest(data, pattern)
        flip(path, path.stat().st_size // 2 if offset is None else offset)

    return damage


def cut(pattern, part=0.5):
    def damage(data):
        path = largest(data, pattern)
        os.truncate(path, int(path.stat().st_size * part))

    return damage


def deleted(pattern):
    return lambda data: largest(data, pattern).unlink()


def garbled(name):
    """Leave nonsense in a file that only some members have."""
    return lambda data: (data / name).write_bytes(b"\xa5{" * 20)


def in_table(kind, part=0.5):
    def damage(data):
        path = largest(data, TABLE)
        start, length = table_blocks(path)[kind]
        flip(path, start + int(length * part))

    return damage


def in_log(kind, which, segment=0, harm=flip):
    """Damage a record of the log: the first for `which` 0, and the last for 1."""

    def damage(data):
        path = sorted(data.glob(SEGMENT))[segment]
        offsets = record_offsets(path, kind)
        harm(path, offsets[round(which * (len(offsets) - 1))])

    return damage


def renamed(data):
    path = largest(data, SEGMENT)
    path.rename(path.with_name(path.name.replace("-0", "-p")))


ENGINE = "store/engine-*/"
TABLE = ENGINE + "*.sst"
SEGMENT = "log/log-*"
ENTRY = RecordType.ENTRY

CASES = {
    "table: first data block": (in_table("data", 0), REJOINS),
    "table: middle data block": (in_table("data"), REJOINS),
    "table: last data block": (in_table("data", 0.9999), REJOINS),
    "table: index": (in_table("index"), REJOINS),
    "table: filter": (in_table("filter"), HARMLESS),
    "table: properties": (in_table("properties"), REJOINS),
    "table: metaindex": (in_table("metaindex"), REJOINS),
    "table: footer": (in_table("footer", 0.1), REJOINS),
    "table: footer's version": (flipped(TABLE, -11), REJOINS),
    # The table then looks like one that a later version of RocksDB has written.
    "table: footer's version is one more": (flipped(TABLE, -12), REFUSED),
    "table: footer's magic number": (flipped(TABLE, -1), REJOINS),
    "table: cut": (cut(TABLE), REJOINS),
    "table: deleted": (deleted(TABLE), REJOINS),
    "MANIFEST: flipped": (flipped(ENGINE + "MANIFEST-*"), REJOINS),
    "MANIFEST: end flipped": (flipped(ENGINE + "MANIFEST-*", -1), REJOINS),
    "MANIFEST: end cut": (cut(ENGINE + "MANIFEST-*", 0.95), HARMLESS),
    "MANIFEST: emptied": (cut(ENGINE + "MANIFEST-*", 0), REJOINS),
    "MANIFEST: deleted": (deleted(ENGINE + "MANIFEST-*"), REJOINS),
    "engine's CURRENT: flipped": (flipped(ENGINE + "CURRENT"), REJOINS),
    "engine's CURRENT: number flipped": (flipped(ENGINE + "CURRENT", -3), REJOINS),
    "engine's CURRENT: deleted": (deleted(ENGINE + "CURRENT"), REJOINS),
    "store's CURRENT: flipped": (flipped("store/CURRENT"), REJOINS),
    "store's CURRENT: deleted": (deleted("store/CURRENT"), HARMLESS),
    "OPTIONS: flipped": (flipped(ENGINE + "OPTIONS-*"), HARMLESS),
    "OPTIONS: cut": (cut(ENGINE + "OPTIONS-*"), HARMLESS),
    "IDENTITY: flipped": (flipped(ENGINE + "IDENTITY"), HARMLESS),
    "IDENTITY: emptied": (cut(ENGINE + "IDENTITY", 0), HARMLESS),
    "rocksdict's file: flipped": (flipped(ENGINE + "rocksdict-*", 0), HARMLESS),
    "rocksdict's file: deleted": (deleted(ENGINE + "rocksdict-*"), HARMLESS),
    "RocksDB's log: garbled": (
        lambda data: largest(data, ENGINE + "*.log").write_bytes(b"\xa5{" * 20),
        HARMLESS,
    ),
    "INSTANCE: another id": (
        lambda data: (data / "store/INSTANCE").write_text(f"{5:016x}\n"),
        REFUSED,
    ),
    "INSTANCE: cut": (cut("store/INSTANCE"), REJOINS),
    "INSTANCE: deleted": (deleted("store/INSTANCE"), HARMLESS),
    # Without the identity in the log, nobody can check the history of its starts.
    "log: first batch": (in_log(RecordType.BATCH, 0), REJOINS),
    "log: segment's header": (in_log(RecordType.SEGMENT, 0), REJOINS),
    "log: first identity": (in_log(RecordType.IDENTITY, 0), REJOINS),
    "log: last identity": (in_log(RecordType.IDENTITY, 1), REJOINS),
    "log: peers' starts": (in_log(RecordType.PEER_STARTS, 1), REJOINS),
    "log: middle entry": (in_log(ENTRY, 0.5), REJOINS),
    "log: last entry": (in_log(ENTRY, 1), REJOINS),
    # Damage in the last batch looks like a torn write, and is erased.  The store is
    # then ahead of the log, so the log's starts say nothing about it.
    "log: entry of last batch": (in_log(ENTRY, 1, harm=flip_in_last_batch), REJOINS),
    "log: first hard state": (in_log(RecordType.HARD_STATE, 0), REJOINS),
    "log: last hard state": (in_log(RecordType.HARD_STATE, 1), HARMLESS),
    "log: unused space": (flipped(SEGMENT), HARMLESS),
    "log: cut in an entry": (in_log(ENTRY, 0.5, harm=os.truncate), REJOINS),
    "log: deleted": (deleted(SEGMENT), REJOINS),
    "log: name flipped": (renamed, REFUSED),
    "lock: deleted": (deleted("log/lock"), HARMLESS),
    "reserve: cut": (cut("log/reserve"), HARMLESS),
    "FOUNDING: flipped": (flipped("log/FOUNDING"), HARMLESS),
    "unsynced: garbled": (garbled("log/unsynced"), REJOINS),
    "moves: garbled": (garbled("log/moves"), REFUSED),
    "former-urls: garbled": (garbled("log/former-urls"), HARMLESS),
    "RESTORED_FROM: garbled": (garbled("log/RESTORED_FROM"), HARMLESS),
    "lost-members.txt: garbled": (garbled("log/lost-members.txt"), HARMLESS),
    "HELD_BACK: garbled": (garbled("log/HELD_BACK"), HARMLESS),
    "BACKED_UP: garbled": (garbled("log/BACKED_UP"), HARMLESS),
}

LONG_LOG_CASES = {
    "older segment: entry": (in_log(ENTRY, 0.5), REJOINS),
    "older segment: cut": (cut("log/log-*2"), REJOINS),
    "older segment: deleted": (deleted("log/log-*2"), HARMLESS),
    "newer segment: header": (in_log(RecordType.SEGMENT, 0, segment=1), REJOINS),
    "newer segment: deleted": (deleted("log/log-*3"), REJOINS),
}


def stopped_cluster(directory, padding_bytes):
    """Return a cluster that has `VALUES`, with its data in the directory `saved`."""
    with local_cluster(directory, 3, *OPTIONS) as cluster:
        leader = cluster.leader()
        for _ in range(padding_bytes >> 19):
            assert leader.put("padding", bytes(1 << 19)).status == 204
        for key, value in VALUES.items():
            assert leader.put(key, value).status == 204
        until(lambda: is_whole(cluster), "three voters serve all keys")
        for node in sorted(cluster.nodes.values(), key=lambda node: node is leader):
            node.stop()
    (directory / "data").rename(directory / "saved")
    # Damage has another outcome in the last batch.  A member that stops adds one with
    # its commit index, but not if that index came together with the last entry.
    repeat_hard_state(max(directory.glob(f"saved/kvdb-{DAMAGED}/{SEGMENT}")))
    return cluster


@pytest.fixture(scope="module")
def short_log(tmp_path_factory):
    return stopped_cluster(tmp_path_factory.mktemp("short"), 0)


@pytest.fixture(scope="module")
def long_log(tmp_path_factory):
    return stopped_cluster(tmp_path_factory.mktemp("long"), SEGMENT_BYTES)


def is_whole(cluster):
    """Whether three healthy voters can each read their whole store."""
    nodes = list(reversed(cluster.nodes.values()))
    with contextlib.suppress(OSError, http.client.HTTPException):
        return all(map(is_healthy, nodes)) and all(map(serves_everything, nodes))
    return False


def is_healthy(node):
    if node.ask("GET", "/_/ready", timeout=2).status != 200:
        return False
    status = node.status()
    roles = sorted(one["role"] for one in status["members"])
    return (
        roles == ["follower", "follower", "leader"]
        and not status["alarms"]
        and not any("upgraded" in warning for warning in status["warnings"])
    )


def serves_everything(node):
    for key, value in VALUES.items():
        answer = node.ask("GET", f"/{key}")
        if answer.status >= 500:
            return False
        assert (answer.status, answer.body) == (200, value)
    return node.ask("GET", "/_/snapshot").status == 200


def copy_sparsely(source, target):
    """Copy a file without writing its unused end, which a member would have to sync."""
    content = Path(source).read_bytes()
    Path(target).write_bytes(content.rstrip(b"\0"))
    os.truncate(target, len(content))


def check(cluster, damage, expected):
    directory, node = cluster.directory, cluster.nodes[DAMAGED]
    shutil.rmtree(directory / "data", ignore_errors=True)
    for path in directory.glob("*.log"):
        path.unlink()
    shutil.copytree(
        directory / "saved", directory / "data", copy_function=copy_sparsely
    )
    data = directory / f"data/kvdb-{DAMAGED}"
    damage(data)
    exits = []

    def has_settled():
        # Like a service manager, which restarts a member that has failed.
        if (status := node.process.poll()) is not None:
            exits.append(status)
            if len(exits) == FAILED_STARTS:
                return True
            node.start()
        return is_whole(cluster)

    def copies():
        return list(data.glob("data.old-*"))

    try:
        for one in cluster.nodes.values():
            one.start()
        until(has_settled, "the member serves or is refused")
        if len(exits) == FAILED_STARTS:
            outcome = REFUSED
        elif node.status()["id"] == DAMAGED:
            outcome = HARMLESS
        else:
            outcome = REJOINS
        assert not any("Traceback" in one.log for one in cluster.nodes.values())
        assert set(exits) <= {1}
        assert outcome is expected
        assert bool(copies()) == (outcome is REJOINS)
        if outcome is REFUSED:
            last = node.log.splitlines()[-1]
            assert any(one in last for one in REFUSALS), last
            survivor = cluster.nodes[1]
            survivor.wait_ready()
            assert {key: survivor.get(key) for key in VALUES} == VALUES
            assert [one["id"] for one in survivor.status()["members"]] == [1, 2, 3]
    finally:
        cluster.end()
        print(node.log)


@pytest.mark.parametrize("name", CASES)
def test_one_damaged_block_or_file(short_log, name):
    check(short_log, *CASES[name])


@pytest.mark.parametrize("name", LONG_LOG_CASES)
def test_one_damaged_segment_of_two(long_log, name):
    check(long_log, *LONG_LOG_CASES[name])
