"""Dumps of data directories; keys and values only on request."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.core.raft.confchange import encode_conf_change
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
)
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.codecs.command_codec import encode_member_change
from kvdb.core.store.commands import (
    Command,
    Compact,
    Condition,
    ConditionKind,
    Delete,
    GrantLease,
    Put,
    RegisterInstance,
)
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.engine.rocks import RocksEngine
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    PutKey,
    ReadAt,
    Relation,
    Target,
    Transaction,
)
from kvdb.tools.offline.dump import dump
from tests.support.entries import TIME_MS, Permitted, entry
from tests.support.stopped import read_directory
from tests.tools.offline.member import backup_of, digest_of, fingerprint, make_member

COMMANDS: list[Command] = [
    Put(b"/secret-a", b"hidden-1"),
    Put(b"/secret-b", b"hidden-2", Condition(ConditionKind.ABSENT)),
    Put(b"/\xff", b""),
    Delete(b"/secret-a"),
    Compact(1),
    RegisterInstance(1, 1001),
]


@pytest.fixture
def member(tmp_path: Path) -> Path:
    context = encode_member_change(9, 8, TIME_MS, 4, "http://d:4", b"")
    kind = ConfChangeType.ADD_LEARNER_NODE
    change = ConfChangeV2((ConfChangeSingle(kind, 4),), context=context)
    more = [Entry(1, 8, EntryType.CONF_CHANGE_V2, encode_conf_change(change))]
    return make_member(tmp_path / "m", COMMANDS, applied=len(COMMANDS), more=more)


def test_all_records_in_order(member: Path) -> None:
    before = fingerprint(member)
    lines = list(dump(str(member), show_keys=True))
    assert fingerprint(member) == before
    kinds = list(dict.fromkeys(line["what"] for line in lines))
    assert kinds == [
        "identity",
        "hard_state",
        "log",
        "entry",
        "store",
        "membership",
        "member",
        "pairs",
        "key",
        "keys",
    ]
    identity = lines[0]
    assert (identity["cluster_id"], identity["node_id"]) == ("0000000001234567", 1)
    assert lines[1] == {"what": "hard_state", "term": 1, "vote": 1, "commit": 8}
    entries = [line for line in lines if line["what"] == "entry"]
    assert [line["index"] for line in entries] == [*range(2, 9)]
    assert entries[0]["commands"] == [
        {"command": "put", "key": "/secret-a", "value_bytes": 8}
    ]
    assert entries[1]["commands"][0]["condition"] == "absent"
    assert entries[2]["commands"][0]["key_base64"] == "L/8="
    assert entries[3]["commands"] == [{"command": "delete", "key": "/secret-a"}]
    assert entries[4]["commands"] == [{"command": "compact", "revision": 1}]
    assert entries[6]["changes"] == [{"change": "add_learner_node", "id": 4}]
    assert entries[6]["url"] == "http://d:4"
    keys = [line for line in lines if line["what"] == "key"]
    assert [line.get("key") for line in keys] == ["/secret-b", None]
    assert keys[0]["mod_revision"] == 3
    assert lines[-1]["count"] == 2


def test_the_dump_includes_committed_entries_of_the_log(
    tmp_path: Path,
) -> None:
    context = encode_member_change(9, 8, TIME_MS, 4, "http://d:4", b"")
    single = ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 4)
    data = encode_conf_change(ConfChangeV2((single,), context=context))
    more = [Entry(1, 8, EntryType.CONF_CHANGE_V2, data), entry(9, Put(b"/late", b""))]
    member = make_member(tmp_path / "m", COMMANDS, applied=1, more=more, commit=8)
    before = fingerprint(member)
    lines = list(dump(str(member), show_keys=True))
    assert fingerprint(member) == before
    [store] = [line for line in lines if line["what"] == "store"]
    assert (store["stored_index"], store["applied_index"]) == (2, 8)
    assert (store["revision"], store["compacted_revision"]) == (5, 1)
    [membership] = [line for line in lines if line["what"] == "membership"]
    assert (membership["voters"], membership["learners"]) == ([1, 2, 3], [4])
    assert [line["id"] for line in lines if line["what"] == "member"] == [1, 2, 3, 4]
    keys = [line for line in lines if line["what"] == "key"]
    assert [line.get("key") for line in keys] == ["/secret-b", None]


def test_what_is_not_listed_is_counted(member: Path) -> None:
    lines = list(dump(str(member), show_keys=False))
    counted = {one["kind"]: one for one in lines if one["what"] == "pairs"}
    assert counted["events"]["count"] == 4
    assert counted["events"]["bytes"] > 4 * 30
    assert "user" not in counted


def test_only_requested_parts_are_printed(member: Path) -> None:
    text = json.dumps(list(dump(str(member), show_keys=False)))
    assert "secret" not in text
    assert "hidden" not in text
    assert '"key_bytes": 9' in text
    assert "hidden" not in json.dumps(list(dump(str(member), show_keys=True)))


def test_secrets_of_accounts_are_omitted(tmp_path: Path) -> None:
    change = ChangeAccounts(AccountChange.ADD_USER, b"secret", secret=b"hidden")
    member = make_member(tmp_path / "m", [change])
    text = json.dumps(list(dump(str(member), show_keys=True)))
    assert '{"command": "changeaccounts", "kind": "add_user"}' in text
    assert "secret" not in text
    assert "hidden" not in text


def test_leases_and_transactions(tmp_path: Path) -> None:
    transaction = Transaction(
        [
            Compare(one_key(b"/secret"), Target.VALUE, Relation.EQUAL, b"hidden"),
            Compare(with_prefix(b"/secret/"), Target.MOD, Relation.LESS, 9),
        ],
        [PutKey(b"/secret", None, 0xABC), DeleteKeys(KeyRange(b"/secret/", None))],
        [PutKey(b"/secret", b"hidden"), ReadAt(1), Transaction()],
    )
    commands: list[Command] = [
        GrantLease(0xABC, 60),
        Put(b"/secret", b"hidden", lease=0xABC),
        transaction,
    ]
    member = make_member(tmp_path / "m", commands)
    lines = list(dump(str(member), show_keys=True))
    grant, put, made = [
        line["commands"][0] for line in lines if line["what"] == "entry"
    ]
    lease = "0000000000000abc"
    assert grant == {"command": "grantlease", "lease_id": lease, "ttl": 60}
    assert put["lease"] == lease
    empty: dict[str, Any] = {"compares": [], "success": [], "failure": []}
    assert made == {
        "command": "transaction",
        "compares": [
            {"target": "value", "relation": "equal", "key": "/secret"}
            | {"value_bytes": 6},
            {"target": "mod", "relation": "less", "start": "/secret/"}
            | {"end": "/secret0", "number": 9},
        ],
        "success": [
            {"operation": "put", "key": "/secret", "value_bytes": None, "lease": lease},
            {"operation": "delete", "start": "/secret/", "end": None},
        ],
        "failure": [
            {"operation": "put", "key": "/secret", "value_bytes": 6},
            {"operation": "read", "revision": 1},
            {"operation": "transaction", **empty},
        ],
    }
    [granted] = [line for line in lines if line["what"] == "lease"]
    assert (granted["id"], granted["ttl"]) == (lease, 60)
    [key] = [line for line in lines if line["what"] == "key"]
    assert key["lease"] == lease
    assert "hidden" not in json.dumps(lines)
    assert "secret" not in json.dumps(list(dump(str(member), show_keys=False)))


def test_permits(tmp_path: Path) -> None:
    leased = Permit(1, 0xABC, [with_prefix(b"/secret/")])
    commands = [Permitted(Permit(2), Put(b"/a", b"")), Permitted(leased, Delete(b"/b"))]
    member = make_member(tmp_path / "m", commands, applied=0)
    lines = list(dump(str(member), show_keys=True))
    assert [
        one["commands"][0]["permit"] for one in lines if one["what"] == "entry"
    ] == [
        {"accounts_revision": 2},
        {
            "accounts_revision": 1,
            "lease": "0000000000000abc",
            "writable": [{"start": "/secret/", "end": "/secret0"}],
        },
    ]
    assert [one for one in lines if one["what"] == "key"] == []
    assert "secret" not in json.dumps(list(dump(str(member), show_keys=False)))


def test_the_digest_equals_that_of_a_backup(member: Path) -> None:
    with read_directory(str(member)) as (_, store):
        data = backup_of(store)
    *_, last = dump(str(member), show_keys=False)
    assert last["digest"] == digest_of(data)


def test_unreadable_store(tmp_path: Path) -> None:
    member = make_member(tmp_path / "m")
    engine = RocksEngine(f"{member}/store/engine-00000001")
    engine.write({b"mc": b"short"})
    engine.flush()
    engine.close()
    with pytest.raises(EngineError, match="run kvdbctl fsck"):
        list(dump(str(member), show_keys=False))
