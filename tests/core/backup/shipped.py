"""A store in memory whose log is shipped to a continuous backup by hand."""

from attrs import evolve

from kvdb.core.backup.link import first_link, new_chain, next_link
from kvdb.core.backup.owner import Owner
from kvdb.core.backup.writer import Writer
from kvdb.core.node.backup.online import Backups
from kvdb.core.raft.messages import Entry
from kvdb.core.store.codecs.command_codec import join_commands
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.layout import STATE_KEY
from kvdb.core.store.pair_kinds import all_taken_over, pairs_taken_over
from kvdb.core.store.store import Store
from kvdb.tools.offline.backups.point_in_time import rebuilt
from kvdb.tools.offline.committed import apply_entry
from tests.support.entries import encoded
from tests.support.everything import CLUSTER_ID, MEMBERS

OWNER = Owner(CLUSTER_ID, frozenset({11, 12}))
START_MS = 1_700_000_000_000
"""2023-11-14T22:13:20Z"""

HOUR_MS = 3_600_000


class Shipped:
    """A cluster whose clock advances by an hour with each entry."""

    def __init__(self, storage):
        self.storage = storage
        self.store = Store.open(MemoryEngines())
        self.store.bootstrap(CLUSTER_ID, MEMBERS)
        self.writer = Writer(storage)
        self.writer.claim(OWNER)
        self.log = []
        self.unshipped = 0
        self.now_ms = START_MS
        self.links = {}  # by index
        self.begin_chain()

    def begin_chain(self):
        index = self.store.applied_index
        self.links[index] = first_link(new_chain(index), None)

    def write(self, *commands, skew_ms=0):
        self.now_ms += HOUR_MS
        time_ms = self.now_ms + skew_ms
        data = join_commands(encoded(5, 1, time_ms, one) for one in commands)
        self.append(Entry(1, self.store.applied_index + 1, data=data))

    def append(self, entry):
        apply_entry(self.store, entry)
        self.log.append(entry)
        self.links[entry.index] = next_link(self.links[entry.index - 1], [entry])

    def segment(self, overlap=0, knows_revision=True):
        entries = self.log[max(self.unshipped - overlap, 0) :]
        revision = self.store.revision if knows_revision else None
        parent = self.links[entries[0].index - 1]
        self.writer.put_segment(entries, revision, self.now_ms, parent)
        self.writer.record_end()
        self.unshipped = len(self.log)

    def puts(self, count):
        """Write `count` keys, each with its own entry and segment."""
        for _ in range(count):
            self.write(Put(b"/%d" % self.store.revision, b"value"))
            self.segment()

    def gap(self):
        """Write two keys that are never shipped, and take a full backup."""
        self.write(Put(b"/lost", b"1"))
        self.write(Put(b"/lost", b"2"))
        self.unshipped = len(self.log)
        self.begin_chain()
        self.full()

    def pieces(self):
        return Backups(self.store, lambda: self.now_ms / 1000).open_backup().pieces

    def full(self):
        self.writer.put_full(self.pieces(), self.links[self.store.applied_index])


def one_by_one(store, entry, commands):
    """Apply each of `commands` as an entry of its own, and yield after each."""
    for command in commands:
        data = join_commands([encoded(5, 1, 0, command)])
        store.apply([evolve(entry, index=store.applied_index + 1, data=data)])
        yield


def state_of(store):
    """The revision, and the keys, leases, accounts and outcomes of `store`."""
    pairs = dict(pairs_taken_over(all_taken_over(store.engine)))
    del pairs[STATE_KEY]
    return store.revision, pairs


def restored(storage, revision=None, time_ms=None):
    """The result of `state_of` for a point of the backup in `storage`."""
    with rebuilt(storage, MemoryEngines(), lambda _: None, revision, time_ms) as found:
        return state_of(found.store)
