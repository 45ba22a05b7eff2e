"""`recover`, `dump` and `export` of a member whose files are damaged."""

from __future__ import annotations

import json
import random
import re
import shutil
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

import pytest
from attrs import evolve, frozen
from twisted.internet.task import Clock

from kvdb.core.raft.messages import Entry
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.codecs.record_codec import decode_record
from kvdb.core.store.commands import (
    Command,
    Condition,
    ConditionKind,
    Delete,
    Put,
    Record,
)
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.engine.rescue_reader import RescueReader
from kvdb.core.store.engine.rocks import RocksEngine, RocksEngines
from kvdb.core.store.pair_kinds import RECORDS
from kvdb.core.store.store import Store
from kvdb.core.wal.instance import InstanceFile, PartsDiffer
from kvdb.core.wal.log import WriteAheadLog
from kvdb.tools.offline.directory import (
    UnusableDirectory,
    read_store,
    real_disk,
    result_of,
)
from kvdb.tools.offline.dump import dump
from kvdb.tools.offline.fsck import fsck
from kvdb.tools.offline.recover import Survey, opened, recover
from kvdb.tools.offline.remains import has_remains
from kvdb.tools.transfer.member_source import member_source
from tests.support.entries import entry
from tests.support.offline_commands import run, status
from tests.tools.offline.member import (
    CLUSTER_ID,
    MEMBERS,
    fingerprint,
    make_member,
    nothing,
)
from tests.tools.offline.recovering import BOOT, URL

Keys = dict[bytes, Record]

SECURING = [
    ChangeAccounts(AccountChange.ADD_USER, b"root", secret=b"root's secret"),
    ChangeAccounts(AccountChange.GRANT_ROLE, b"root", b"root"),
    ChangeAccounts(AccountChange.ENABLE),
]


def keys_of(store: Store) -> Keys:
    return {key[1:]: decode_record(raw) for key, raw in RECORDS.scan(store.engine)}


def puts(count: int, version: int = 0) -> list[Command]:
    """Puts whose values cannot be compressed, so that they can be found in files."""
    return [Put(b"/%03d" % n, value_of(n, version)) for n in range(count)]


def value_of(number: int, version: int = 0) -> bytes:
    return random.Random(1000 * version + number).randbytes(200)


def member_of(path: Path, commands: Sequence[Command], *flushes: int) -> Path:
    """A member whose store was flushed after each of these numbers of commands."""
    make_member(path, commands, applied=0)
    filesystem = real_disk().filesystem
    InstanceFile(filesystem, f"{path}/store").write(1001)
    store = Store.open(RocksEngines(filesystem, f"{path}/store"))
    for place, one in enumerate(commands[: max(flushes, default=0)]):
        store.apply([entry(2 + place, one)])
        if place + 1 in flushes:
            store.engine.flush()
    store.close()
    return path


def without_founding(member: Path) -> Path:
    """Make `member` one whose log cannot rebuild the store, as after a restore."""
    (member / "log/FOUNDING").unlink()
    return member


def flip(member: Path, pattern: str, text: bytes) -> None:
    """Flip a bit of `text`, in the last of the files that has it."""
    path = max(one for one in member.glob(pattern) if text in one.read_bytes())
    data = bytearray(path.read_bytes())
    data[data.index(text)] ^= 1
    path.write_bytes(data)


def flip_entry(member: Path, index: int, term: int = 1) -> None:
    flip(member, "log/log-*", b"\1" + term.to_bytes(8) + index.to_bytes(8))


def flip_value(member: Path, number: int, version: int = 0) -> None:
    flip(member, "store/*/*.sst", value_of(number, version)[50:70])


@frozen
class Rescued:
    survey: Survey
    keys: Keys
    is_secured: bool

    @property
    def warnings(self) -> str:
        return "\n".join(self.survey.warnings())

    def without_lost(self, keys: Keys) -> Keys:
        lost = self.survey.lost_keys
        return {k: v for k, v in keys.items() if not any(k in one for one in lost)}


def rescue(member: Path, *, skip: bool = False, unsecured: bool = False) -> Rescued:
    """Recover from `member`, and check that it is unchanged and the result sound."""
    before, new = fingerprint(member), f"{member}-new"
    try:
        with opened(str(member), BOOT, skip_damaged=skip) as found:
            recover(
                real_disk(), found, new, 1, URL, nothing, without_accounts=unsecured
            )
    finally:
        assert fingerprint(member) == before
    assert not fsck(new, BOOT, nothing).findings.errors
    with read_store(new) as store:
        made = Rescued(found.survey, keys_of(store), store.accounts.state.is_enabled)
    shutil.rmtree(new)
    return made


def test_damage_in_applied_entries_loses_nothing(tmp_path: Path) -> None:
    member = member_of(tmp_path / "m", puts(100), 60)
    for index in (2, 30, 61):
        flip_entry(member, index)
    made = rescue(member)
    assert len(made.keys) == 100
    assert made.survey.is_damaged
    assert "no entry is lost" not in made.warnings
    said = run("recover", "--data-dir", member, "--dry-run").stderr
    assert ": no entry is lost" in said
    assert "WARNING: no entry is lost" not in said
    lines = list(dump(str(member), show_keys=False))
    assert lines[0]["what"] == "damage"
    assert lines[-1]["count"] == 100
    with member_source(str(member), None, None) as source:
        assert {one.key for one in source.keys(b"")} == set(made.keys)
        assert "is corrupt at offset" in source.notes[0]


def test_the_log_is_used_up_to_the_first_missing_entry(tmp_path: Path) -> None:
    member = member_of(tmp_path / "m", puts(100), 60)
    flip_entry(member, 82)
    made = rescue(member)
    assert len(made.keys) == 80
    assert "the entries 82 to 101 are lost" in made.warnings
    result = run("dump", member)
    assert status(result) == 1
    assert result.stdout.splitlines()[-1].startswith("keys count=")
    assert "the dump lacks" in result.stderr


def test_entries_are_not_joined_to_those_that_a_lost_one_replaced(
    tmp_path: Path,
) -> None:
    def put(index: int, term: int) -> Entry:
        made = entry(index, Put(b"/%d" % index, b"%d" % term))
        return Entry(term, index, made.type, made.data)

    more = [put(2, 1), put(3, 1), put(3, 2), put(4, 2)]
    member = make_member(tmp_path / "m", more=more, applied=0, commit=2, term=2)
    flip_entry(member, 3, term=2)
    made = rescue(member)
    assert set(made.keys) == {b"/2", b"/3"}
    assert made.survey.committed < 3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["INSTANCE", "CURRENT", "engine-00000001/CURRENT"])
def test_an_empty_small_file_loses_nothing(tmp_path: Path, name: str) -> None:
    member = member_of(tmp_path / "m", puts(10), 5)
    (member / "store" / name).write_bytes(b"")
    made = rescue(member)
    assert len(made.keys) == 10
    assert f"{name} is bad" in made.warnings
    assert status(run("dump", member)) == 0


def test_a_refused_start_leaves_the_store_to_be_rescued(tmp_path: Path) -> None:
    member = member_of(tmp_path / "m", puts(10), 10)
    (member / "store/engine-00000001/CURRENT").unlink()
    with pytest.raises(EngineError, match=r"CURRENT is missing.*kvdbctl recover"):
        real_disk().engines(f"{member}/store").open()
    shutil.rmtree(member / "log")
    WriteAheadLog.open(real_disk().filesystem, f"{member}/log", Clock()).close()
    made = rescue(member)
    assert len(made.keys) == 10
    assert "if the log had entries after 11, they are lost" in made.warnings


@pytest.mark.slow
def test_a_bad_block_revives_no_older_record(tmp_path: Path) -> None:
    commands = [*puts(200), *puts(200, 1), Delete(b"/051")]
    member = without_founding(member_of(tmp_path / "m", commands, 200, 401))
    flip_value(member, 50, 1)
    flip_value(member, 130, 1)
    with pytest.raises(EngineError, match=r"all keys after '/0.*--skip-damaged"):
        rescue(member)
    made = rescue(member, skip=True)
    assert len(made.survey.lost_keys) == 2
    assert 155 <= len(made.keys) < 198
    assert made.keys == made.without_lost(states_of(commands)[-1])
    result = run("dump", member, "--json")
    lines = [json.loads(one) for one in result.stdout.splitlines()]
    assert (status(result), lines[-1]["count"]) == (1, len(made.keys))
    lost = [one for one in lines if "lost" in one["what"]]
    assert lost == [{"what": "lost_keys", "start_bytes": 5, "end_bytes": 4}] * 2
    result = run(
        "recover", "--data-dir", member, "--skip-damaged", "--dry-run", "--json"
    )
    assert status(result) == 0
    named = json.loads(result.stdout)["lost_keys"][0]
    assert named["start"] < "/050" < named["end"]


@pytest.mark.parametrize("flushes", [(200,), (190, 200)])
def test_a_store_without_a_readable_key_is_refused(
    tmp_path: Path, flushes: tuple[int, ...]
) -> None:
    member = without_founding(member_of(tmp_path / "m", puts(200), *flushes))
    max(member.glob("store/*/*.sst")).write_bytes(b"")
    with pytest.raises(EngineError, match=r"\.sst.*its keys cannot be rescued"):
        rescue(member, skip=True, unsecured=True)


def test_bad_properties_of_a_file_lose_only_its_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvdb.core.store.engine.rocks.BULK_FILE_BYTES", 20_000)
    engine = RocksEngine(str(tmp_path / "engine"), is_bulk=True)
    for version in (0, 1):
        records = {b"k%03d" % n: value_of(n, version) for n in range(300)}
        engine.write(records)
        engine.flush()
    engine._db.compact_range(None, None)
    engine.close()
    path = min(tmp_path.glob("engine/*.sst"))
    path.write_bytes(path.read_bytes().replace(b"num.data", b"zum.data"))
    (tmp_path / "scratch").mkdir()
    with closing(RescueReader(engine.path, str(tmp_path / "scratch"))) as reader:
        [lost] = reader.lost
        found = dict(reader.scan(b"k", b"l"))
    assert found == {key: value for key, value in records.items() if key not in lost}
    assert len(found) > 150


def test_the_log_ends_at_an_entry_that_needs_a_lost_key(tmp_path: Path) -> None:
    absent = Condition(ConditionKind.ABSENT)
    tail = [Put(b"/050", b"blind"), Put(b"/new", b""), Put(b"/050", b"", absent)]
    member = member_of(tmp_path / "m", [*puts(200), *tail, Put(b"/newer", b"")], 200)
    without_founding(member)
    flip_value(member, 50)
    made = rescue(member, skip=True)
    assert b"/new" in made.keys
    assert not {b"/050", b"/newer"} & set(made.keys)
    assert "the entries 204 to 205 are lost" in made.warnings


@pytest.mark.slow
@pytest.mark.parametrize("index", [5, 7, 8, 9])
def test_a_damaged_log_leaves_no_secured_cluster_open(
    tmp_path: Path, index: int
) -> None:
    member = member_of(tmp_path / "m", [*puts(5), *SECURING, *puts(5)])
    flip_entry(member, index)
    if index == 9:  # only the entry that enables the accounts
        assert rescue(member).is_secured
        return
    with pytest.raises(UnusableDirectory, match="add --without-accounts"):
        rescue(member)
    assert rescue(member, unsecured=True).keys


def test_lost_users_leave_no_secured_cluster_open(tmp_path: Path) -> None:
    member = without_founding(member_of(tmp_path / "m", [*SECURING, *puts(200)], 203))
    flip_value(member, 199)  # the block of the last key also has the accounts
    with pytest.raises(UnusableDirectory, match="add --without-accounts"):
        rescue(member, skip=True)
    assert len(rescue(member, skip=True, unsecured=True).keys) > 180


# A log that reaches back to the founding.


def lose_store(member: Path) -> None:
    shutil.rmtree(member / "store")


def break_manifest(member: Path) -> None:
    flip(member, "store/*/MANIFEST-*", b"leveldb.BytewiseComparator")


def break_block(member: Path) -> None:
    flip_value(member, 50)


@pytest.mark.slow
@pytest.mark.parametrize("damage", [lose_store, break_manifest, break_block])
def test_a_whole_log_rebuilds_the_store(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    commands = [*SECURING, *puts(100), Delete(b"/007")]
    member = member_of(tmp_path / "m", commands, 90)
    damage(member)
    made = rescue(member)
    assert made.keys == states_of(commands)[-1]
    assert made.is_secured
    assert made.survey.is_damaged
    assert "rebuilt" in made.survey.notes[0]
    assert status(run("dump", member)) == 0
    assert has_remains(str(member))
    with member_source(str(member), None, None) as source:
        assert {one.key for one in source.keys(b"")} == set(made.keys)


@pytest.mark.slow
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_truncated_manifest_gives_an_earlier_store(
    tmp_path: Path, is_compacted: bool
) -> None:
    member = without_founding(member_of(tmp_path / "m", puts(100), 100))
    if is_compacted:
        compact_log(member)
    [path] = member.glob("store/*/MANIFEST-*")
    data = path.read_bytes()
    # The record of each table has the name of its checksum function.
    path.write_bytes(data[: data.rindex(b"Unknown")])
    made = rescue(member)
    assert made.survey.applied == 1
    assert len(made.keys) == (0 if is_compacted else 100)
    assert ("the entries 2 to 101 are lost" in made.warnings) == is_compacted


def compact_log(member: Path) -> None:
    with closing(open_log(member)) as log:
        log.compact(90)
        result_of(log.sync())


def begin_install(member: Path) -> None:
    with closing(open_log(member)) as log:
        log.begin_install()


def install_snapshot(member: Path) -> None:
    with closing(open_log(member)) as log:
        log.reset(101, 1, log.hard_state)
        result_of(log.sync())


def join_another_cluster(member: Path) -> None:
    with closing(open_log(member)) as log:
        assert log.identity is not None
        log.set_identity(evolve(log.identity, cluster_id=CLUSTER_ID + 2))


def break_founding(member: Path) -> None:
    flip(member, "log/FOUNDING", b"127.0.0.1".hex().encode())


def open_log(member: Path) -> WriteAheadLog:
    return WriteAheadLog.open(real_disk().filesystem, f"{member}/log", Clock())


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        without_founding,
        break_founding,
        compact_log,
        begin_install,
        install_snapshot,
        join_another_cluster,
    ],
)
def test_a_log_is_not_replayed_without_proof_that_it_is_whole(
    tmp_path: Path, change: Callable[[Path], object]
) -> None:
    member = member_of(tmp_path / "m", puts(100), 100)
    change(member)
    break_manifest(member)
    with pytest.raises(EngineError, match="its keys cannot be rescued"):
        rescue(member, skip=True)


def test_the_log_of_a_recovered_cluster_is_not_replayed(tmp_path: Path) -> None:
    old, new = member_of(tmp_path / "m", puts(10), 10), tmp_path / "new"
    with opened(str(old), BOOT) as found:
        recover(real_disk(), found, str(new), 1, URL, nothing)
    shutil.copy(old / "log/FOUNDING", new / "log")
    break_manifest(new)
    with pytest.raises(EngineError, match="its keys cannot be rescued"):
        rescue(new, skip=True)


def test_a_log_does_not_replace_the_store_of_another(tmp_path: Path) -> None:
    member = member_of(tmp_path / "m", puts(10), 10)
    InstanceFile(real_disk().filesystem, f"{member}/store").write(0x7777)
    break_manifest(member)
    with pytest.raises(PartsDiffer):
        rescue(member)


@pytest.mark.slow
@pytest.mark.parametrize("number", [50, 199])  # the last block has the store's index
def test_an_older_log_does_not_replace_a_newer_store(
    tmp_path: Path, number: int
) -> None:
    member = member_of(tmp_path / "m", puts(200), 200)
    shutil.rmtree(member / "log")
    (member_of(tmp_path / "older", puts(20)) / "log").rename(member / "log")
    flip_value(member, number)
    assert len(rescue(member, skip=True, unsecured=True).keys) > 170


# Each kind of file, with each kind of damage.


def states_of(commands: Sequence[Command]) -> list[Keys]:
    """The keys after each entry; the first state is that of index 1."""
    store = Store.open(MemoryEngines())
    store.bootstrap(CLUSTER_ID, MEMBERS)
    states = [keys_of(store)]
    for place, one in enumerate(commands):
        store.apply([entry(2 + place, one)])
        states.append(keys_of(store))
    return states


def random_commands(rng: random.Random) -> list[Command]:
    made: list[Command] = [*SECURING]
    for number in range(240):
        key, value = b"/%03d" % rng.randrange(120), rng.randbytes(200)
        token = rng.randbytes(8) if number % 3 == 0 else b""
        absent = Put(key, value, Condition(ConditionKind.ABSENT))
        put = Put(key, value, idempotency_key=token)
        made += rng.choices([put, absent, Delete(key)], [8, 1, 1])
    return made


def _overwrite(data: bytes, at: int, new: bytes) -> bytes:
    return (data[:at] + new + data[at + len(new) :])[: len(data)]


DAMAGES: dict[str, Callable[[bytes, int, random.Random], bytes | None]] = {
    "bit": lambda data, at, rng: _overwrite(
        data, at, bytes([data[at] ^ 1 << rng.randrange(8)])
    ),
    "zeros": lambda data, at, rng: _overwrite(data, at, bytes(512)),
    "garbage": lambda data, at, rng: _overwrite(data, at, rng.randbytes(512)),
    "cut": lambda data, at, rng: data[:at],
    "empty": lambda data, at, rng: b"",
    "missing": lambda data, at, rng: None,
}

FILES = (
    "log/log-*",
    "store/INSTANCE",
    "store/CURRENT",
    "store/*/CURRENT",
    "store/*/MANIFEST-*",
    "store/*/*.sst",
    "store/*/OPTIONS-*",
)


def outcome_of(member: Path, states: Sequence[Keys]) -> str:
    """Rescue `member` with the flags that the refusals name, and check the result."""
    skip = unsecured = False
    while True:
        try:
            made = rescue(member, skip=skip, unsecured=unsecured)
            break
        except (EngineError, UnusableDirectory) as error:
            if "--skip-damaged" in str(error) and not skip:
                skip = True
            elif "--without-accounts" in str(error) and not unsecured:
                unsecured = True
            else:
                assert re.search("cannot be read|entries are missing", str(error))
                return "refused"
    # A member whose files show no key and no account has nothing to protect.
    assert made.is_secured or unsecured or not made.keys
    if made.keys == states[-1]:
        return "all keys"
    if "position in the log are lost" in made.warnings:
        assert any(made.keys == made.without_lost(state) for state in states)
    else:
        assert made.keys == made.without_lost(states[made.survey.last - 1])
    if made.survey.lost_keys:
        return "named ranges lost"
    is_named = any(made.survey.own_losses())
    return "earlier state, loss named" if is_named else "earlier state"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1])
@pytest.mark.parametrize("stop", ["clean", "crash"])
@pytest.mark.parametrize("is_whole_log", [True, False])
def test_any_damage_gives_a_real_state_or_a_refusal(
    tmp_path: Path, stop: str, seed: int, is_whole_log: bool
) -> None:
    """
    `recover` returns a state that the member had, less the ranges that it names, or
    refuses with the reason.

    With `-s -m slow` it prints these counts, which vary a little with RocksDB's files.
    A whole log reaches back to an empty founding, and an earlier state has a warning::

                               all keys  named ranges lost  earlier state  refused
        clean stop, whole log  60        0                  0              0
        crash, whole log       54        0                  6              0
        clean stop             45        5                  0              10
        crash                  34        9                  6              11
    """
    rng = random.Random(f"{stop} {seed}")
    commands = random_commands(rng)
    states = states_of(commands)
    # A clean stop flushes the store.  After a crash, only the log has the last entries.
    flushed = len(commands) if stop == "clean" else 180
    original = member_of(tmp_path / "original", commands, 100, flushed)
    (original / "log" / "reserve").unlink()
    if not is_whole_log:
        without_founding(original)
    outcomes: Counter[str] = Counter()
    for pattern in FILES:
        for name, damage in DAMAGES.items():
            is_local = name in ("bit", "zeros", "garbage")
            is_large = pattern in ("log/log-*", "store/*/*.sst")
            for _ in range(4 if is_local and is_large else 1):
                member = shutil.copytree(original, tmp_path / "member")
                path = rng.choice(sorted(member.glob(pattern)))
                data = path.read_bytes()
                changed = damage(data, rng.randrange(len(data.rstrip(b"\0"))), rng)
                path.unlink()
                if changed is not None:
                    path.write_bytes(changed)
                outcome = outcome_of(member, states)
                outcomes[outcome] += 1
                if outcome in ("refused", "named ranges lost"):
                    assert status(run("dump", member)) != 0, (path, name)
                if not is_large and "MANIFEST" not in pattern:
                    assert outcome == "all keys", (path, name)
                if is_whole_log and pattern.startswith("store/"):
                    assert outcome == "all keys", (path, name)
                if stop == "clean" and pattern == "log/log-*":
                    assert outcome == "all keys", (path, name)
                shutil.rmtree(member)
    print(f"\n{stop} stop, whole log {is_whole_log}: {dict(outcomes)}")
    assert outcomes["all keys"] >= outcomes.total() * (0.9 if is_whole_log else 0.51)
