"""
A store with everything: each command that exists was carried out.  What copies, moves,
checks or upgrades a store is tried with it, so that nothing made since is forgotten.

A new command needs an example in `entries`; tests/tools/offline/test_everything.py says
which one is missing.

Rule: the users `root` and `ann` have their names as secrets.
"""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from twisted.internet.task import Clock

from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.core.access.guard import Guard
from kvdb.core.node.storage.log_and_store import open_log_and_store
from kvdb.core.raft.confchange import encode_conf_change
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
    HardState,
)
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.codecs.command_codec import encode_member_change
from kvdb.core.store.commands import (
    Add,
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
    Condition,
    ConditionKind,
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    Member,
    Put,
    RecordVersion,
    RegisterInstance,
    RenewLease,
    RenewLeases,
    SetAlarm,
    SetMember,
)
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.history import MARK_BYTES
from kvdb.core.store.log_checksum import BEGIN_CHECKSUM
from kvdb.core.store.membership.member_ids import ROTATE_IDS
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    PutKey,
    ReadAt,
    Relation,
    Target,
    Transaction,
)
from kvdb.core.wal.instance import InstanceFile
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.tools.offline.committed import apply_until
from kvdb.tools.offline.directory import result_of
from kvdb.tools.offline.files import real_filesystem
from tests.support.access_files import Beside
from tests.support.accounts import account_changes
from tests.support.entries import TIME_MS, Permitted, entry
from tests.support.local_database import Reply, Server

CLUSTER_ID: Final = 0x1234567
MEMBERS: Final = [Member(n, f"http://10.0.0.{n}:1") for n in (1, 2, 3)]
LEARNER: Final = 4
MOVED: Final = "http://10.0.9.2:1"
"""The new peer URL of member 2."""

SEGMENT_BYTES: Final = 1 << 20
"""Less than by default: free space in the last one takes time to read."""

TTL: Final = 60
ACCOUNTS_REVISION: Final = 22
"""The revision of the accounts after all of their changes."""

RETRIED: Final = Put(b"/app/retried", b"first", idempotency_key=b"token")

_K = AccountChange
_A = ConfChangeType


def _accounts() -> list[Command]:
    everything = KeyGrant(with_prefix(b""), KeyRight.READ)
    one = KeyGrant(one_key(b"/x"), KeyRight.WRITE)
    app = KeyGrant(with_prefix(b"/app/"), KeyRight.READ_WRITE)
    return [
        *account_changes({"ann": [(app.right, app.keys)]}),
        ChangeAccounts(_K.DISABLE),
        ChangeAccounts(_K.ADD_USER, b"bob"),
        ChangeAccounts(_K.ADD_USER, b"cy"),
        ChangeAccounts(_K.DELETE_USER, b"cy"),
        ChangeAccounts(_K.SET_SECRET, b"bob", secret=b"ignored"),
        ChangeAccounts(_K.ADD_ROLE, b"reader"),
        ChangeAccounts(_K.GRANT_KEYS, b"reader", grant=everything),
        ChangeAccounts(_K.GRANT_KEYS, b"reader", grant=one),
        ChangeAccounts(_K.REVOKE_KEYS, b"reader", grant=one),
        ChangeAccounts(_K.GRANT_ROLE, b"bob", b"reader"),
        ChangeAccounts(_K.GRANT_ROLE, b"bob", b"ann"),
        ChangeAccounts(_K.REVOKE_ROLE, b"bob", b"ann"),
        ChangeAccounts(_K.ADD_ROLE, b"unused"),
        ChangeAccounts(_K.DELETE_ROLE, b"unused"),
        ChangeAccounts(_K.ENABLE),
        ChangeAccounts(_K.SET_TOKEN_KEY, secret=b"a key for tokens"),
    ]


def _keys() -> list[Command]:
    both = [
        PutKey(b"/app/1", b"of a transaction", 3),
        PutKey(b"/app/2", b""),
        Transaction([], [PutKey(b"/app/\0\xff", b"an odd key")]),
        DeleteKeys(KeyRange(b"/old/", b"/old0")),
        ReadAt(5),
    ]
    exists = Compare(one_key(b"/old/1"), Target.VERSION, Relation.GREATER, 0)
    is_new = Condition(ConditionKind.ABSENT)
    return [
        AdvanceRevision(2),
        GrantLease(3, TTL),
        GrantLease(4, TTL),
        GrantLease(5, TTL),
        Put(b"/app/lock", b"ann", lease=3),
        Put(b"/app/session", b"", is_new, lease=4),
        Put(b"/gone", b"with its lease", lease=5),
        AdvanceLeaseClock(1, 2000),
        RenewLease(3),
        RenewLeases((3, 99)),
        RecordVersion(8),
        Put(b"/app/beat", b"1", lease=6, ttl=TTL),
        Put(b"/app/beat", b"2", lease=7, ttl=TTL),
        Put(b"/app/beat", b"3", lease=8, ttl=TTL),
        ForgetLeases((3, 6, 99)),
        Add(b"/app/count", -7, b"addition"),
        Transaction(created_lease=0x7E, ttl=60),
        Transaction(ended_lease=0x7E),
        RecordVersion(11),
        Permitted(Permit(ACCOUNTS_REVISION), Put(b"/app/permitted", b"")),
        Permitted(Permit(ACCOUNTS_REVISION - 1), Delete(b"/app/permitted")),
        Permitted(Permit(ACCOUNTS_REVISION, 4, [with_prefix(b"/b")]), EndLease(4)),
        EndLease(5),
        RETRIED,
        Put(b"/app/retried", b"second"),
        Put(b"/old/1", b""),
        Put(b"/old/2", b""),
        Compact(3),
        Transaction([exists], both, [], b"transaction"),
        Put(b"/deleted", b"1"),
        Delete(b"/deleted"),
        *[Put(b"/long", bytes(MARK_BYTES // 2)) for _ in range(4)],
        Put(b"/long", b"short"),
    ]


def _change(index: int, kind: ConfChangeType, node: int) -> Entry:
    url = "" if kind is _A.REMOVE_NODE else f"http://10.0.0.{node}:1"
    context = encode_member_change(9, index, TIME_MS, node, url, b"")
    made = ConfChangeV2((ConfChangeSingle(kind, node),), context=context)
    return Entry(1, index, EntryType.CONF_CHANGE_V2, encode_conf_change(made))


def entries() -> list[Entry]:
    """The log after the bootstrap of `MEMBERS`, from index 2 on."""
    steps = [
        *_accounts(),
        *_keys(),
        RegisterInstance(1, instance_of(1)),
        SetMember(2, MOVED, "two", ("http://10.0.9.2:2", "http://two:2")),
        (_A.ADD_LEARNER_NODE, LEARNER),
        (_A.ADD_LEARNER_NODE, 5),
        (_A.ADD_NODE, 5),
        (_A.REMOVE_NODE, 5),
        SetAlarm(0, True),
        SetAlarm(7, True),
        SetAlarm(7, False),
        ROTATE_IDS,
        BEGIN_CHECKSUM,
    ]
    return [
        _change(index, *step) if isinstance(step, tuple) else entry(index, step)
        for index, step in enumerate(steps, 2)
    ]


def instance_of(node_id: int) -> int:
    """The instance id of a member's directory."""
    return 1000 + node_id


def make_directory(directory: Path, *, stored: int | None = None) -> Path:
    """
    The data directory of member 1.

    @param stored: how many entries the engine had written when the process was killed;
        None for all.
    """
    filesystem = real_filesystem()
    log = WriteAheadLog.open(filesystem, f"{directory}/log", Clock(), SEGMENT_BYTES)
    log.set_identity(WalIdentity(CLUSTER_ID, 1, instance_of(1)))
    store = Store.open(RocksEngines(filesystem, f"{directory}/store"))
    store.bootstrap(CLUSTER_ID, MEMBERS)
    open_log_and_store(log, store)
    InstanceFile(filesystem, f"{directory}/store").write(instance_of(1))
    made = entries()
    last = made[-1].index
    log.append(made, HardState(1, 1, last))
    result_of(log.sync())
    apply_until(log, store, last if stored is None else 1 + stored)
    store.engine.flush()
    store.close()
    log.close()
    return directory


# What clients can ask.


def _text(key: bytes) -> str:
    return base64.b64encode(key).decode()


class Client:
    """Asks a member with a store as clients do, and logs in."""

    def __init__(self, store: Store) -> None:
        self.server = Server(store=store)
        clock = self.server.clock
        self.server.guard = Guard(
            None, clock, Beside().run, os.urandom, revoked=lambda why: None
        )
        self.server.site()  # enforces the accounts
        self.token = ""

    def ask(self, path: str, **body: Any) -> Any:
        """The response of etcd's API, without what is different in each."""
        reply = self._post(path, body)
        assert reply.status == 200, (path, reply)
        answer = json.loads(reply.body)
        answer.pop("header")
        return answer

    def _post(self, path: str, body: dict[str, Any]) -> Reply:
        more = {"Authorization": self.token} if self.token else {}
        data = json.dumps(body).encode()
        return self.server.ask("POST", f"/v3/{path}", data, **more)

    def log_in(self, name: str) -> None:
        """Log in with the user's name as the secret."""
        self.token = ""
        self.token = self.ask("auth/authenticate", name=name, password=name)["token"]

    def answers(self) -> Iterator[tuple[str, Any]]:
        """What must be the same for as long as the data lives."""
        self.log_in("root")
        for path in ("auth/status", "auth/user/list", "auth/role/list"):
            yield path, self.ask(path)
        for name in self.ask("auth/user/list")["users"]:
            yield f"user {name}", self.ask("auth/user/get", name=name)
        for role in self.ask("auth/role/list")["roles"]:
            yield f"role {role}", self.ask("auth/role/get", role=role)
        found = self.ask("kv/range", key="AA==", range_end="AA==")
        yield "keys", found["kvs"]
        for lease in self.ask("lease/leases").get("leases", []):
            answer = self.ask("lease/timetolive", ID=lease["ID"], keys=True)
            yield f"lease {lease['ID']}", (answer["grantedTTL"], answer.get("keys"))
        yield "alarms", self.ask("maintenance/alarm", action="GET")
        reply = self.server.ask(
            "PUT",
            "/app/retried",
            RETRIED.value,
            Authorization="Basic " + _text(b"root:root"),
            Idempotency_Key=RETRIED.idempotency_key.decode(),
        )
        yield "a retry", (reply.status, reply.headers.get("etag"))
        self.log_in("ann")
        yield "a right", self.ask("kv/range", key=_text(b"/app/lock"))
        yield "no right", self._post("kv/range", {"key": _text(b"/long")}).status

    def answers_of_the_cluster(self, since: int) -> Iterator[tuple[str, Any]]:
        """
        What must be the same for as long as the cluster lives.

        @param since: the first revision to read.
        """
        self.log_in("root")
        yield "members", self.ask("cluster/member/list")
        for revision in range(since, self.server.database.store.revision + 1):
            found = self.ask(
                "kv/range", key="AA==", range_end="AA==", revision=revision
            )
            yield f"revision {revision}", found["kvs"]

    def outlive_leases(self) -> None:
        """Let time pass for the leader until all leases are over."""
        database, clock = self.server.database, self.server.clock
        for _ in range(TTL + 10):
            clock.advance(1)
            database.lease_expiry.ticked(1)
