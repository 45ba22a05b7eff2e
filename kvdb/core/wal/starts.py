"""
The start history of a data directory, which reveals an older copy of it.

A data directory that is replaced by an older copy of itself (a machine's snapshot, a
restored file system) lacks what its member has acknowledged since, and nothing in it
shows that.  But its peers may know: each start draws a random id, which is durable in
the directory before it is sent to any peer, and each peer durably records the newest
start it has seen of every member::

    directory   1:a  2:b  3:c            peers have seen 3:c
    older copy  1:a  2:b                 started: 3:d   does not have 3:c

Rules:

* numbers alone prove nothing, since a copy continues to count from where it was taken:
  a history has a start if it has that start's id under that start's number;
* a start that is too old to be in the history counts as part of it;
* nothing here does I/O.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

from attrs import frozen

MAX_STARTS: Final = 32
"""
How many process starts a data directory remembers by their random ids; the oldest is
forgotten first.
"""

MAX_PEERS: Final = 100
"""
The most other members for which this member records the newest process start that it
has seen.
"""

NO_INSTANCE: Final = 0
"""
The placeholder for a member's instance id (the random id of its data directory) while
that id is not known.
"""

_HISTORY: Final = struct.Struct(">QB")
_ID: Final = struct.Struct(">Q")
_COUNT: Final = struct.Struct(">H")
_PEER: Final = struct.Struct(">QQQQ")


@frozen(slots=True)
class Start:
    """
    One start of a member's process, as recorded in its data directory.

    @ivar number: the number of starts of its directory, including this one.
    @ivar id: a random number, drawn for this start.
    """

    number: int
    id: int


@frozen(slots=True)
class Starts:
    """
    The history of the process starts on a data directory.  Each start draws a random
    id, so peers can recognize an older copy of the directory: it lacks a start that
    they have seen.

    @ivar count: the number of starts; 0 if none was counted.
    @ivar ids: the ids of the newest `MAX_STARTS` starts, newest last.
    """

    count: int = 0
    ids: tuple[int, ...] = ()

    @property
    def newest(self) -> Start | None:
        """
        The most recent start of a member's process on the data directory; None if none
        was counted.
        """
        return Start(self.count, self.ids[-1]) if self.ids else None

    def begin(self, start_id: int) -> Starts:
        """
        Return a copy of this history with one more process start, whose random id is
        `start_id`.
        """
        return Starts(self.count + 1, (*self.ids, start_id)[-MAX_STARTS:])

    def remembers(self, start: Start) -> bool:
        """
        Whether the process start `start` may have happened on this data directory:
        either its id is in this history, or it is older than all starts whose ids are
        kept.
        """
        back = self.count - start.number
        return back >= len(self.ids) or (back >= 0 and self.ids[-1 - back] == start.id)


@frozen(slots=True)
class PeerStart:
    """
    The newest start of another member's process that this member has seen.  If that
    member later reports a history without this start, it runs on an older copy of its
    data directory.

    @ivar instance_id: the id of the other member's data directory.
    """

    instance_id: int
    start: Start


def encode_starts(starts: Starts) -> bytes:
    """
    Encode a data directory's history of process starts, for the log and for the
    handshake between members.
    """
    ids = b"".join(_ID.pack(start_id) for start_id in starts.ids)
    return _HISTORY.pack(starts.count, len(starts.ids)) + ids


def decode_starts(data: bytes) -> Starts:
    """
    Decode the history of process starts at the beginning of `data`; the rest is
    ignored.

    @raise struct.error: the data is truncated.
    @raise ValueError: there are more ids than starts, or than `MAX_STARTS`.
    """
    count, kept = _HISTORY.unpack_from(data)
    if kept > MAX_STARTS or kept > count:
        raise ValueError(f"{kept} ids for {count} starts; the limit is {MAX_STARTS}")
    return Starts(
        count,
        tuple(
            _ID.unpack_from(data, _HISTORY.size + position * _ID.size)[0]
            for position in range(kept)
        ),
    )


def encode_peer_starts(peers: Mapping[int, PeerStart]) -> bytes:
    """
    Encode the newest process start seen of each other member, for a record in the log.

    @raise ValueError: there are more than `MAX_PEERS` members.
    """
    if len(peers) > MAX_PEERS:
        raise ValueError(f"starts of {len(peers)} members; the limit is {MAX_PEERS}")
    parts = [_COUNT.pack(len(peers))]
    for node, known in sorted(peers.items()):
        start = known.start
        parts.append(_PEER.pack(node, known.instance_id, start.number, start.id))
    return b"".join(parts)


def decode_peer_starts(data: bytes) -> dict[int, PeerStart]:
    """
    Decode the newest process start seen of each other member, by member id.

    @raise struct.error: the data has a wrong length.
    """
    (count,) = _COUNT.unpack_from(data)
    if len(data) != _COUNT.size + count * _PEER.size:
        raise struct.error(f"{len(data)} bytes for the starts of {count} members")
    return {
        node: PeerStart(instance, Start(number, start_id))
        for node, instance, number, start_id in _PEER.iter_unpack(data[_COUNT.size :])
    }
