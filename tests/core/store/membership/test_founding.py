"""What founders write outside the log must be what founders of other releases write."""

import pytest

from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store.commands import Member, OutcomeStatus
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.membership.member_ids import ID_ROTATION, KEEP_IDS, ROTATE_IDS
from kvdb.core.store.pair_kinds import KINDS, all_taken_over, kind_of
from kvdb.core.store.releases import NEWEST, STORE_FORMATS
from kvdb.core.store.store import Store
from kvdb.tools.offline.restore import write_pairs
from tests.core.store.command_examples import EXAMPLES
from tests.support.earlier_release import as_left_by_earlier_release

DIGEST_OF_0_2_0 = "210fce82f53a57c1114a81bed1a0ec3bd329dd3d132bcddf7d3973522bded052"
"""The digest of `founded(3)`, as release 0.2.0 computes it."""


def members(count):
    return [Member(node, f"http://h:{node}") for node in range(1, count + 1)]


def founded(count):
    store = Store.open(MemoryEngines())
    store.bootstrap(7, members(count))
    return store


def restored(count):
    """A new cluster from a store to which every type of command was applied."""
    source = founded(1)
    for command in EXAMPLES.values():
        apply_now(source, command, 1, 0)
    engines = MemoryEngines()
    write_pairs(engines.open(), all_taken_over(source.engine))
    store = Store.open(engines)
    store.begin_anew(8, members(count), 1000)
    return store


RECORD_FORMATS = {number: set() for number in STORE_FORMATS} | {
    1: {b"k", b"v", b"h", b"b", b"i", b"j", b"n", b"r", b"mc", b"ms"},
    2: {b"l", b"a", b"mt", b"u", b"o", b"ma", b"ml"},
    4: {b"mi", b"mih"},
}
"""
The prefixes of the records that each store format adds.  Clusters created by release
5ce5d46 have ``mi`` already in format 3.  ``mih`` is newer than format 4, whose readers
take it for ``mi``.
"""


def kinds_beyond_format(store):
    held = {kind_of(key).prefix for key, _ in store.engine.scan(b"", b"\xff")}
    formats = range(1, store.format_version + 1)
    return held.difference(*(RECORD_FORMATS[one] for one in formats))


def test_every_kind_of_record_has_one_format():
    listed = [prefix for added in RECORD_FORMATS.values() for prefix in added]
    assert sorted(listed) == sorted(kind.prefix for kind in KINDS)


@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.parametrize("begin", [founded, restored])
def test_a_new_store_holds_only_records_of_its_format(begin, count):
    assert not kinds_beyond_format(begin(count))


@pytest.mark.parametrize("command", [*EXAMPLES.values(), ROTATE_IDS, KEEP_IDS])
def test_a_command_writes_only_records_of_the_format(command):
    for store in (founded(3), as_left_by_earlier_release(founded(3).engines)):
        apply_now(store, command, 1, 0)
        assert not kinds_beyond_format(store)


def test_founders_begin_with_the_state_of_release_0_2_0():
    assert founded(3).digest() == DIGEST_OF_0_2_0


@pytest.mark.parametrize("command", [ROTATE_IDS, KEEP_IDS])
def test_commands_for_ids_have_the_outcome_of_earlier_releases(command):
    """Members compare hashes of outcomes."""
    store = founded(3)
    apply_now(store, NEWEST, 1, 0)
    outcome = apply_now(store, command, 1, 0)
    assert (outcome.status, outcome.revision) == (OutcomeStatus.NOT_FOUND, 0)


def test_a_store_founded_by_5ce5d46_keeps_its_ids():
    engines = founded(3).engines
    engines.open().write({b"mi": ID_ROTATION.to_bytes(8, "big")})
    store = Store.open(engines)
    apply_now(store, KEEP_IDS, 1, 0)
    assert store.format_version == 3
    assert store.id_rotation == Store.open(engines).id_rotation == ID_ROTATION
