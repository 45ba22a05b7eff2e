"""
A recorded history, and the resulting state, which must be the same on every Python.

`history.bin` has log entries: type (1), term (8), length of the data (4), data,
big-endian, from index 2 on, after the bootstrap of `MEMBERS`. `history.digest` has the
digest of the store after they are applied. Members on different releases of Python must
get the same state, and so must this release and the next; otherwise a new format of
entries is needed. `python -m tests.core.store.recorded record` writes both files.

Rule: it imports no tool for tests, since it runs where only kvdb's dependencies are
installed (see scripts/mixed_python.py).
"""

from __future__ import annotations

import hashlib
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Final

from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.core.raft.confchange import (
    Changer,
    decode_conf_change,
    encode_conf_change,
    restore,
)
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
)
from kvdb.core.raft.tracker import Tracker
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.codecs.command_codec import (
    Judged,
    encode_command,
    encode_member_change,
    join_commands,
)
from kvdb.core.store.commands import (
    AdvanceLeaseClock,
    Command,
    Compact,
    Condition,
    ConditionKind,
    Delete,
    EndLease,
    GrantLease,
    Member,
    Put,
    RegisterInstance,
    RenewLease,
    SetAlarm,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Settled, Store
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Relation,
    Target,
    Transaction,
)

HISTORY: Final = Path(__file__).with_name("history.bin")
DIGEST: Final = Path(__file__).with_name("history.digest")

MEMBERS: Final = (
    Member(1, "http://10.0.0.1:12380"),
    Member(2, "http://10.0.0.2:12380"),
    Member(3, "http://10.0.0.3:12380"),
)
CLUSTER_ID: Final = 0xC0FFEE

ODD_URLS: Final = (
    "http://h:1",
    "HTTP://H:1/",
    "http://[::1]foo:81",
    "http://foo[::1]:82",
    "http://[::1]:81",
    "http://[fe80::1%eth0]:1",
    "http://[v1.a]:1",
    "http://[::ffff:1.2.3.4]:1",
    "http://[::1",
    "http://]a[:1",
    "http://u@h:1",
    "http://h:0081",
    "http://h:+1",
    "http://h:\u0661",
    "http://h:1?",
    "http://h:1#",
    "http://h:1;x",
    "http://0.0.0.0:1",
    "http://256.1.1.1:1",
    "http://a..b:1",
    "http://-x:1",
    "http://x_y:1",
    "http://\u00e4:1",
    "http://\u2100:1",
    "http://\u1e9e:1",
    "http://\U0001e030:1",
    "http://h\u2028:1",
    "http://h\x1f:1",
    "http://h\x85:1",
    "http://h:1\n",
    " http://h:1",
    "nonsense",
    "",
    "http://" + "a" * 64 + ":1",
    "http://" + "a" * 1100 + ":1",
)

_HEAD: Final = struct.Struct(">BQI")


def read(data: bytes) -> Iterator[Entry]:
    """The entries in `data`."""
    index, start = 2, 0
    while start < len(data):
        kind, term, length = _HEAD.unpack_from(data, start)
        start += _HEAD.size + length
        yield Entry(term, index, EntryType(kind), data[start - length : start])
        index += 1


def applied(data: bytes) -> str:
    """
    A digest of the store and all outcomes, after the entries in `data` were applied.
    """
    store = Store.open(MemoryEngines())
    store.bootstrap(CLUSTER_ID, MEMBERS)
    store.format_version = 2  # as when it was recorded
    store.engine.write({b"mi": None})
    said = hashlib.sha256()
    for entry in read(data):
        if entry.type is EntryType.NORMAL:
            settled = store.apply([entry])
        else:
            settled = [_change(store, entry)]
        for session, sequence, outcome in settled:
            numbers = (session, sequence, outcome.revision, outcome.number)
            said.update(struct.pack(">4Q", *numbers))
            said.update(bytes([outcome.status, outcome.reason]))
            said.update(struct.pack(f">{len(outcome.results)}I", *outcome.results))
        for last, window in store.rolling_hash.hashes.items():
            said.update(struct.pack(">QQ", last, window))
    while store.compact_slice(100):
        pass
    lines = [
        f"state {store.digest()}",
        f"said {said.hexdigest()}",
        f"index {store.applied_index}",
        f"revision {store.revision}",
        f"compacted {store.compacted_revision}",
        f"leases {len(store.leases.by_id)}",
        f"users {len(store.accounts.users)}",
        f"accounts {store.accounts.state.revision}",
        f"members {len(store.members)}",
        f"removed {len(store.removed)}",
    ]
    return "\n".join(lines) + "\n"


def _change(store: Store, entry: Entry) -> Settled:
    """As in `kvdb.core.node.members.membership.Membership.apply`."""

    def switch(change: ConfChangeV2) -> ConfState:
        tracker = Tracker(256, 0)
        tracker.install(*restore(tracker, entry.index, store.conf_state))
        return Changer(tracker, entry.index).change(change)[0].conf_state()

    change = decode_conf_change(entry)
    return store.apply_conf_change(entry.index, entry.term, change, switch).settled


class Recorder:
    """Creates a history with all kinds of entries."""

    def __init__(self) -> None:
        self.random = Random(1)
        self.parts: list[bytes] = []
        self.next_member = 4
        self.commands: list[Command] = []

    @property
    def index(self) -> int:
        """The index of the next entry."""
        return len(self.parts) + 2

    def add(self, kind: EntryType, data: bytes) -> None:
        term = 1 + len(self.parts) // 97
        self.parts.append(_HEAD.pack(kind, term, len(data)) + data)

    def write(self, *commands: Command) -> None:
        made = [
            encode_command(7, 1000 * self.index + place, 1_700_000_000_000, command)
            for place, command in enumerate(commands)
        ]
        self.add(EntryType.NORMAL, join_commands(made))

    def change(
        self,
        kind: ConfChangeType,
        node: int,
        url: str = "",
        judged: Judged | None = None,
        token: bytes = b"",
    ) -> None:
        context = encode_member_change(7, self.index, 9, node, url, token, judged)
        change = ConfChangeV2((ConfChangeSingle(kind, node),), context=context)
        self.add(EntryType.CONF_CHANGE_V2, encode_conf_change(change))

    def command(self) -> Command:
        random = self.random
        if self.commands and random.random() < 0.1:
            return random.choice(self.commands)  # a retry
        key = b"/k%d" % random.randrange(12)
        kind = ConditionKind(random.randrange(4))
        condition = Condition(kind, random.randrange(400) if kind == 3 else 0)
        token = b"token %d" % random.randrange(200) if random.random() < 0.3 else b""
        draw = random.random()
        if draw < 0.6:
            made: Command = Put(key, random.randbytes(9), condition, token, 0)
        elif draw < 0.9:
            made = Delete(key, condition, token)
        elif draw < 0.97:
            made = RegisterInstance(random.randrange(1, 9), random.randrange(1, 4))
        else:
            made = Compact(random.randrange(self.index))
        self.commands.append(made)
        return made

    def membership(self) -> None:
        random = self.random
        token = b"change %d" % random.randrange(9) if random.random() < 0.2 else b""
        share = random.choice((0.3, 0.6, 1.0))
        reached = tuple(n for n in range(1, 40) if random.random() < share)
        behind = random.choice((0, 1, 100, 101, 102, 500))
        judged = Judged(reached, max(self.index - behind, 0))
        form = random.choice((None, judged))
        known = random.randrange(1, random.choice((14, self.next_member + 1)))
        draw = random.random()
        if draw < 0.55:
            url = random.choice((*ODD_URLS, f"http://10.1.0.{known}:1"))
            node = self.next_member if random.random() < 0.9 else known
            self.next_member = min(self.next_member + 1, 200)
            self.change(ConfChangeType.ADD_LEARNER_NODE, node, url, form, token)
        elif draw < 0.8:
            self.change(ConfChangeType.ADD_NODE, known, "", form, token)
        elif draw < 0.97:
            self.change(ConfChangeType.REMOVE_NODE, known, "", form, token)
        else:
            self.change(ConfChangeType.UPDATE_NODE, known, "", form, token)

    def record(self) -> bytes:
        for node, url in enumerate(ODD_URLS, 4):
            self.change(ConfChangeType.ADD_LEARNER_NODE, node, url)
            self.change(
                ConfChangeType.ADD_LEARNER_NODE, 100 + node, url, Judged((1, 2))
            )
        for node in range(4, 13):
            self.change(ConfChangeType.ADD_NODE, node)
        self.next_member = 4 + len(ODD_URLS)
        self.change(ConfChangeType.ADD_LEARNER_NODE, 90, "http://l:1")
        for _ in range(120):
            self.write(self.command())
        for judged in (  # too far behind, then with too few reachable members
            Judged((*range(1, 91),), self.index - 102),
            Judged((1, 90), self.index + 1),
            Judged((*range(1, 91),), self.index - 99),
        ):
            self.change(ConfChangeType.ADD_NODE, 90, "", judged, b"promoted")
        self.change(ConfChangeType.REMOVE_NODE, 3)
        for node in (1, 2):  # each would succeed alone
            few = Judged((1, 2, 4, 6, 7, 9))
            self.change(ConfChangeType.REMOVE_NODE, node, "", few)
        for _ in range(560):
            draw = self.random.random()
            if draw < 0.02:
                self.add(EntryType.NORMAL, b"")
            elif draw < 0.2:
                self.membership()
            else:
                many = self.random.randrange(1, 4)
                self.write(*[self.command() for _ in range(many)])
        for node in range(1, self.next_member):  # the last voter cannot be removed
            self.change(ConfChangeType.REMOVE_NODE, node)
        for _ in range(500):
            many = self.random.randrange(1, 4)
            self.write(*[self.later_command() for _ in range(many)])
        self.large_lease()
        for _ in range(400):
            self.write(self.account_change())
        return b"".join(self.parts)

    # What format 2 of the store added.

    def later_command(self) -> Command:
        random = self.random
        lease = random.choice((1, 2, 3, 2**64 - 1))
        draw = random.random()
        if draw < 0.15:
            return GrantLease(lease, random.randrange(1, 99))
        if draw < 0.2:
            return RenewLease(lease)
        if draw < 0.25:
            return AdvanceLeaseClock(random.randrange(1, 3), random.randrange(9999))
        if draw < 0.26:
            return SetAlarm(random.randrange(3), random.random() < 0.3)
        if draw < 0.32:
            renewed_index = self.index - random.randrange(8)
            return EndLease(lease, random.choice((0, renewed_index)))
        if draw < 0.5:
            return Put(self.key(), random.randbytes(9), lease=lease)
        if draw < 0.55:
            return Delete(self.key())
        if draw < 0.58:
            return Compact(random.randrange(self.index))
        if draw < 0.61:
            return self.command()
        token = b"token %d" % random.randrange(99) if random.random() < 0.2 else b""
        return self.transaction(token, 3)

    def transaction(self, token: bytes, depth: int) -> Transaction:
        random = self.random
        return Transaction(
            [self.compare() for _ in range(random.choice((0, 1, 1, 2)))],
            [self.operation(depth) for _ in range(random.randrange(4))],
            [self.operation(depth) for _ in range(random.randrange(3))],
            token,
        )

    def compare(self) -> Compare:
        random = self.random
        target = random.choice(tuple(Target))
        number = random.choice((0, 0, 1, 2, -1, random.randrange(self.index)))
        operand = random.randbytes(9) if target is Target.VALUE else number
        return Compare(self.keys(), target, random.choice(tuple(Relation)), operand)

    def operation(self, depth: int) -> Operation:
        random = self.random
        draw = random.random()
        if draw < 0.6:
            value = random.choice((None, random.randbytes(9), random.randbytes(9)))
            lease = random.choice((None, 0, 0, 1, 2**64 - 1))
            return PutKey(self.key(), value, lease)
        if draw < 0.8:
            return DeleteKeys(self.keys())
        if draw < 0.85:
            return ReadAt(random.randrange(self.index))
        return self.transaction(b"", depth - 1) if depth else DeleteKeys(self.keys())

    def key(self) -> bytes:
        return b"/k%d" % self.random.randrange(40)

    def keys(self) -> KeyRange:
        key = self.key()
        several = with_prefix(key), KeyRange(key, b"/k4"), KeyRange(key, None)
        return self.random.choice((one_key(key), one_key(key), *several))

    def large_lease(self) -> None:
        """End a lease with more keys than one command may delete."""
        self.write(GrantLease(9, 60))
        for part in range(2):
            puts = [PutKey(b"/l%d/%d" % (part, n), b"", 9) for n in range(600)]
            self.write(Transaction(success=puts))
        index = self.index
        self.write(RenewLease(9), EndLease(9, index - 1), EndLease(9, index))
        self.write(RenewLease(9), Put(b"/l", b"", lease=9), EndLease(9, index))
        self.write(Transaction(success=[PutKey(b"%d" % n, b"") for n in range(1001)]))

    def account_change(self) -> ChangeAccounts:
        random = self.random
        kind = random.choice(tuple(AccountChange))
        name, role = (random.choice((b"root", b"root", b"ann", b"b")) for _ in range(2))
        if kind in (AccountChange.GRANT_KEYS, AccountChange.REVOKE_KEYS):
            keys = KeyRange(random.choice((b"a", b"b")), random.choice((None, b"c")))
            grant = KeyGrant(keys, random.choice(tuple(KeyRight)))
            return ChangeAccounts(kind, name, grant=grant)
        return ChangeAccounts(kind, name, role, random.randbytes(3))


def main() -> int:
    """Print the digest; with `record`, write the history first."""
    if sys.argv[1:] == ["record"]:
        HISTORY.write_bytes(Recorder().record())
        DIGEST.write_text(applied(HISTORY.read_bytes()), encoding="ascii")
    print(applied(HISTORY.read_bytes()), end="")
    return 0


if __name__ == "__main__":
    sys.exit(main())
