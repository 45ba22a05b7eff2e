"""The frames of `--rejoin`."""

import pytest

from kvdb.peer import rejoining
from kvdb.peer.framing import ProtocolError
from kvdb.peer.handshake import MemberIdentity
from kvdb.peer.rejoining import RejoinRequest, Ruling, Verdict
from kvdb.wal.starts import Starts

REQUEST = RejoinRequest(
    identity=MemberIdentity(3, 5, 7, "http://db3:12379", Starts(9, (1, 2))),
    store_instance_id=11,
    has_data=True,
    ticket=13,
)
VERDICT = Verdict(Ruling.LOST, "wait", is_from_leader=False, leader_url="http://db1:1")


@pytest.mark.parametrize(
    ("value", "encode", "read"),
    [
        (REQUEST, rejoining.request_frame, rejoining.read_request),
        (VERDICT, rejoining.verdict_frame, rejoining.read_verdict),
    ],
)
def test_a_frame_is_read_whole_or_not_at_all(value, encode, read):
    kind, body = encode(value)
    assert read(kind, body) == read(kind, body + b"of a later release") == value
    for length in range(len(body)):
        with pytest.raises(ProtocolError):
            read(kind, body[:length])


def test_a_ruling_of_a_later_release_decides_nothing():
    kind, body = rejoining.verdict_frame(VERDICT)
    assert rejoining.read_verdict(kind, b"\x04" + body[1:]).ruling is Ruling.UNKNOWN
