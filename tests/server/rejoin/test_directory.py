"""Which errors count as a loss of data, and which histories as unforked."""

from contextlib import closing
from random import Random

import pytest
from twisted.internet.task import Clock

from kvdb.node.storage.log_and_store import ForeignStore
from kvdb.peer.handshake import MemberIdentity
from kvdb.peer.rejoining import History, RejoinRequest, Ruling, Verdict
from kvdb.server.rejoin.directory import Found, State, examine_damaged, is_loss
from kvdb.simulation.filesystem import SimulatedFileSystem
from kvdb.store.engine.base import EngineCorrupt
from kvdb.store.engine.rocks import _engine_error
from kvdb.store.store import StoreFormatError
from kvdb.wal.filesystem import CannotRead
from kvdb.wal.instance import PartsDiffer
from kvdb.wal.log import WalFormatError, WalIdentity, WriteAheadLog
from kvdb.wal.starts import PeerStart, Start, Starts


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("Corruption: block checksum mismatch", True),
        ("IO error: No such file or directory: 000009.sst", True),
        ("Corruption: IO error: While pread: Input/output error", False),
        ("IO error: No space left on device", False),
        ("IO error: While open a file for random read: Permission denied", False),
        ("IO error: Too many open files", False),
        ("Corruption: Corrupt or unsupported format_version: 99", False),
        ("Corruption: Corrupt or unsupported format_version: 262 in 9.sst", True),
        ("Not implemented: Unsupported compression method", False),
    ],
)
def test_errors_of_the_engine(text, wanted):
    assert is_loss(_engine_error("store", Exception(text))) is wanted


@pytest.mark.parametrize(
    "kind",
    [CannotRead, PermissionError, StoreFormatError, WalFormatError, ForeignStore],
)
def test_other_errors_wait_for_a_person(kind):
    assert not is_loss(kind("an error"))


@pytest.mark.parametrize(
    ("error", "of_store", "leaders_starts", "wanted"),
    [
        (EngineCorrupt("bad block"), 5, (11, 12, 13), History.UNFORKED),
        (EngineCorrupt("bad block"), 5, (11, 99), History.FORKED),
        (PartsDiffer("the store is missing"), 0, (11, 12), History.UNFORKED),
        (PartsDiffer("the store is ahead"), 5, (11, 12), History.UNCHECKED),
    ],
)
def test_the_leaders_word_is_not_enough(error, of_store, leaders_starts, wanted):
    request = RejoinRequest(
        identity=MemberIdentity(3, 5, 7, ""), has_data=True, store_instance_id=of_store
    )
    found = Found(State.DAMAGED, request, error, {1: PeerStart(9, Start(2, 12))})
    leader = MemberIdentity(1, 9, 0, "", Starts(len(leaders_starts), leaders_starts))
    verdict = Verdict(Ruling.JOIN, history=History.UNFORKED, sender=leader)
    assert found.history(verdict) is wanted


@pytest.mark.parametrize(
    ("was_refused", "wanted"), [(False, History.UNFORKED), (True, History.FORKED)]
)
def test_damage_does_not_hide_a_refusal_as_an_older_copy(was_refused, wanted):
    clock = Clock()
    disk = SimulatedFileSystem(clock, Random(1))
    with closing(WriteAheadLog.open(disk, "/data/log", clock, 8 << 10)) as log:
        log.set_identity(
            WalIdentity(7, 3, 5, diverged=was_refused, is_older_copy=was_refused)
        )
    found = examine_damaged("", disk, "/data", EngineCorrupt("bad block"))
    assert found.state is State.DAMAGED
    assert found.history(Verdict(Ruling.JOIN, history=History.UNFORKED)) is wanted
