"""
Whatever is done with a whole store, nothing in it is lost: each operation is tried with
a store of everything, and several of them one after the other.

After each, the same questions get the same answers, `fsck` finds nothing, and users can
log in.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, get_args

import pytest
from twisted.internet.task import Clock

from kvdb.core.node.storage.log_and_store import open_log_and_store
from kvdb.core.raft.confchange import as_v2, decode_conf_change
from kvdb.core.raft.messages import ConfChangeType, EntryType, HardState
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.codecs.command_codec import (
    CommandType,
    decode_command,
    split_commands,
)
from kvdb.core.store.commands import Command, Compact
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.pair_kinds import KINDS, kind_of
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import Operation, Transaction
from kvdb.core.wal.instance import InstanceFile
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.tools.offline.committed import apply_until, committed_index
from kvdb.tools.offline.directory import real_disk, result_of
from kvdb.tools.offline.files import real_filesystem
from kvdb.tools.offline.fsck import fsck
from kvdb.tools.offline.readdress import readdress
from kvdb.tools.offline.recover import opened, recover
from kvdb.tools.offline.restore import NewCluster, restore
from tests.support.entries import entry
from tests.support.everything import (
    SEGMENT_BYTES,
    Client,
    entries,
    instance_of,
    make_directory,
)
from tests.support.stopped import read_directory
from tests.tools.offline.member import backup_of, nothing

BOOT = "this boot"
STORED = 30
"""How many of the entries the engine had written when its process was killed."""


# The store has everything.


def test_every_command_has_an_example() -> None:
    found: set[object] = set()
    for one in entries():
        if one.type is not EntryType.NORMAL:
            found |= {single.type for single in as_v2(decode_conf_change(one)).changes}
            continue
        for data in split_commands(one.data):
            command = decode_command(data)[1]
            found |= {type(command), CommandType(data[24])}
            if isinstance(command, ChangeAccounts):
                found.add(command.kind)
            if isinstance(command, Transaction):
                found |= {type(step) for step in command.success}
    changes = {*ConfChangeType} - {ConfChangeType.UPDATE_NODE}  # always refused
    assert found == {
        *changes,
        *CommandType,
        *AccountChange,
        *get_args(Command),
        *get_args(Operation),
    }


def test_every_kind_of_data_has_an_example(made: Path) -> None:
    with store_of(made) as store:
        found = {kind_of(key) for key, _ in store.engine.scan(b"", b"\xff")}
    assert found == {*KINDS}


# Operations: each makes directories of another one, or changes it.

Work = Callable[[Path, Path], list[Path]]
"""Gets the old directory and the path for a new one; returns what to look at."""


@contextmanager
def running(directory: Path) -> Iterator[tuple[WriteAheadLog, Store]]:
    """Log and store as a member opens them, and has applied its log."""
    filesystem = real_filesystem()
    log = WriteAheadLog.open(filesystem, f"{directory}/log", Clock())
    store = Store.open(RocksEngines(filesystem, f"{directory}/store"))
    open_log_and_store(log, store)
    apply_until(log, store, committed_index(log, store))
    yield log, store
    store.close()
    log.close()


def restart(old: Path, new: Path) -> list[Path]:
    with running(old):
        return [old]


def compact(old: Path, new: Path) -> list[Path]:
    with running(old) as (log, store):
        index, term = store.applied_index + 1, log.hard_state.term
        made = entry(index, Compact(store.revision))
        if store.compacted_revision == store.revision:
            return [old]
        log.append([made], HardState(term, 1, index))
        result_of(log.sync())
        apply_until(log, store, index)
        while store.compact_slice(3):
            pass
    return [old]


def bring_up_to_date(old: Path, new: Path) -> list[Path]:
    """Another member receives a snapshot."""
    filesystem = real_filesystem()
    with running(old) as (_, sender):
        node_id = max(sender.members)
        cluster_id = sender.cluster_id
        chunks = [*sender.open_snapshot().chunks()]
    log = WriteAheadLog.open(filesystem, f"{new}/log", Clock(), SEGMENT_BYTES)
    log.set_identity(WalIdentity(cluster_id, node_id, instance_of(node_id)))
    store = Store.open(RocksEngines(filesystem, f"{new}/store"))
    receiver = store.receive_snapshot()
    for chunk in chunks:
        receiver.write(chunk)
    receiver.finish()
    log.begin_install()
    store.install(receiver)
    open_log_and_store(log, store)
    InstanceFile(filesystem, f"{new}/store").write(instance_of(node_id))
    store.close()
    log.close()
    return [new]


def _restore(old: Path, new: Path, size: int) -> list[Path]:
    with running(old) as (_, store):
        data = backup_of(store)
    path = new.with_suffix(".backup")
    path.write_bytes(data)
    cluster = NewCluster(members={n + 1: f"http://10.1.0.{n}:1" for n in range(size)})
    made = []
    for node_id in cluster.members:
        made.append(new.with_suffix(f".{node_id}"))
        restore(real_disk(), str(path), str(made[-1]), node_id, cluster, nothing)
    return made


def restore_one(old: Path, new: Path) -> list[Path]:
    return _restore(old, new, 1)


def restore_three(old: Path, new: Path) -> list[Path]:
    return _restore(old, new, 3)


def recover_one(old: Path, new: Path) -> list[Path]:
    with opened(str(old), BOOT) as survivor:
        recover(real_disk(), survivor, str(new), 7, "http://10.2.0.7:1", nothing)
    return [new]


def move(old: Path, new: Path) -> list[Path]:
    with store_of(old) as store:
        urls = {n: f"http://10.{len(str(new))}.1.{n}:1" for n in store.members}
    readdress(real_filesystem(), str(old), urls)
    return [old]


IN_ITS_CLUSTER: list[Work] = [restart, bring_up_to_date, move]
ALL: list[Work] = [
    *IN_ITS_CLUSTER,
    compact,
    restore_one,
    restore_three,
    recover_one,
]


@contextmanager
def store_of(directory: Path) -> Iterator[Store]:
    """What a member in this directory would have; changes stay in memory."""
    with read_directory(str(directory)) as (log, store):
        apply_until(log, store, committed_index(log, store))
        yield store


def answers(directory: Path, since: int | None = None) -> dict[str, Any]:
    """@param since: the revision from which on the history must be the same."""
    with store_of(directory) as store:
        client = Client(store)
        more = {} if since is None else dict(client.answers_of_the_cluster(since))
        return dict(client.answers()) | more


@pytest.fixture
def made(tmp_path: Path) -> Path:
    return make_directory(tmp_path / "made", stored=STORED)


def test_the_questions_concern_everything(made: Path) -> None:
    found = answers(made, 3)
    assert found["auth/status"]["enabled"]
    assert found["auth/user/list"] == {"users": ["ann", "bob", "root"]}
    assert len(found["keys"]) == 10
    assert [len(found[f"lease {lease}"][1]) for lease in (3, 4)] == [2, 1]
    assert found["a retry"][0] == 204
    assert found["no right"] == 403
    assert len(found["revision 3"]) < len(found["revision 9"])
    assert len(found["members"]["members"]) == 4


@pytest.mark.slow
@pytest.mark.parametrize("operation", ALL, ids=lambda one: one.__name__)
def test_nothing_is_lost(made: Path, operation: Work) -> None:
    since = 3 if operation in IN_ITS_CLUSTER else None
    before = answers(made, since)
    for directory in operation(made, made.with_name("new")):
        assert fsck(str(directory), BOOT, nothing).findings.found == []
        assert answers(directory, since) == before
        with store_of(directory) as store:
            client = Client(store)
            client.outlive_leases()
            after = dict(client.answers())
        assert not any(name.startswith("lease ") for name in after)
        assert after["keys"] == [one for one in before["keys"] if "lease" not in one]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_nothing_is_lost_by_several_operations(made: Path, seed: int) -> None:
    random = Random(seed)
    before = answers(made)
    done = []
    for number in range(5):
        operation = random.choice(ALL)
        done.append(operation.__name__)
        made = random.choice(operation(made, made.with_name(f"new-{number}")))
        assert fsck(str(made), BOOT, nothing).findings.found == [], done
        assert answers(made) == before, done


def test_a_new_cluster_without_accounts(made: Path, tmp_path: Path) -> None:
    url = "http://127.0.0.1:1"
    backup, restored, recovered = (tmp_path / name for name in "abc")
    with opened(str(made), BOOT) as old:
        recover(
            real_disk(), old, str(recovered), 1, url, nothing, without_accounts=True
        )
    with running(shutil.copytree(made, tmp_path / "copy")) as (_, store):
        backup.write_bytes(backup_of(store))
        keys = [*store.engine.scan(b"k", b"l")]
    new = NewCluster(members={1: url}, without_accounts=True)
    assert new.cluster_id("", 1) != NewCluster(members={1: url}).cluster_id("", 1)
    restore(real_disk(), str(backup), str(restored), 1, new, nothing)
    for directory in (restored, recovered):
        with store_of(directory) as store:
            kinds = {kind_of(key).name for key, _ in store.engine.scan(b"", b"\xff")}
            assert not kinds & {"accounts", "user", "role"}
            assert [*store.engine.scan(b"k", b"l")] == keys


def test_only_the_command_with_a_valid_permit_has_had_an_effect(made: Path) -> None:
    with store_of(made) as store:
        assert store.get(b"/app/permitted") is not None
        assert store.get(b"/app/session") is not None
