"""The frames of `--rejoin`."""

import pytest

from kvdb.core.peer import rejoining
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.peer.rejoining import RejoinRequest, Ruling, Verdict
from kvdb.core.wal.starts import Starts, encode_starts

REQUEST = RejoinRequest(
    identity=MemberIdentity(3, 5, 7, "http://db3:12379", Starts(9, (1, 2))),
    store_instance_id=11,
    has_data=True,
    ticket=13,
)
VERDICT = Verdict(Ruling.LOST, "wait", is_from_leader=False, leader_url="http://db1:1")


def test_a_ruling_of_a_later_release_decides_nothing():
    kind, body = rejoining.verdict_frame(VERDICT)
    assert rejoining.read_verdict(kind, b"\x04" + body[1:]).ruling is Ruling.UNKNOWN


@pytest.mark.parametrize("ruling", Ruling)
def test_release_0_7_0_reads_every_verdict_as_forked_and_so_keeps_its_copy(ruling):
    _, body = rejoining.verdict_frame(Verdict(ruling))
    forked, has_data, no_sender = b"\2", b"\0", bytes(16) + encode_starts(Starts(0, ()))
    assert body[6:] == forked + has_data + no_sender
