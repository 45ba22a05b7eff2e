"""
The frames by which a process with `--rejoin` asks its cluster what to do with its data
directory, and asks to be replaced.  Their layouts are in docs/internals/protocol.md.

::

    process --REJOIN--> each member of its --cluster, and the leader that they name
            <--VERDICT--
    leader  --WHO_ASKS--> the peer URL that the cluster has recorded
            <--REJOIN--   or a refusal, if the process there asks for nothing

Rules: a request changes nothing that a member knows about its peers, so it may be
repeated at will.  The decisions are in `kvdb.core.node.members.rulings`.
"""

from __future__ import annotations

import enum
import struct
from typing import Final

from attrs import evolve, frozen

from kvdb.common.manual import manual_page
from kvdb.core.peer.addresses import parse_peer_url
from kvdb.core.peer.framing import Frame, FrameType, ProtocolError
from kvdb.core.peer.handshake import (
    MAX_REFUSAL_BYTES,
    MemberIdentity,
    Refusal,
    RefusalCode,
    decode_refusal,
    encode_refusal,
)
from kvdb.core.wal.starts import NO_INSTANCE, decode_starts, encode_starts

_REQUEST: Final = struct.Struct(">QQQQQ??H")
_VERDICT: Final = struct.Struct(">B?HH")
# Release 0.12.0 refuses these frames without the padding.
_REQUEST_END: Final = struct.Struct(">?16x")
_VERDICT_END: Final = struct.Struct(">B?25x")

_FORKED: Final = 2
"""
What every verdict says of a directory's history.  A REJOIN frame needs no handshake, so
it may come from release 0.7.0, which could delete its old data after any other value.
"""

WAYS_OUT: Final = (
    "If no majority of the voters has its data any more, recover the cluster from a"
    " member that has (kvdbctl apply --recover), or rescue what can be read (kvdbctl"
    f" recover): see {manual_page('guides/restore.md')}"
)
"""What the operator of a member that waits for its replacement may have to do."""

_ASKS_FOR_NOTHING: Final = Refusal(
    RefusalCode.OTHER, "the process there does not ask to be replaced"
)


@frozen(slots=True, kw_only=True)
class RejoinRequest:
    """
    What a process tells its cluster about its data directory.

    @ivar identity: the peer URL in the process's options, and the ids and starts in its
        log; each id is 0 if the log has none, or cannot be read.  An empty directory
        has the id of the cluster that its process would found.
    @ivar store_instance_id: the instance id beside the store; 0 if there is none.
    @ivar has_data: whether the directory may hold more than a founder starts with.
    @ivar is_removed: whether the log says that its member was removed.
    @ivar ticket: 0 if the process only asks for a verdict.  Otherwise it asks to be
        replaced, and the leader recognizes it by this random number.
    @ivar has_conflict: whether others have contradicted the log's committed entries.
    """

    identity: MemberIdentity
    store_instance_id: int = NO_INSTANCE
    has_data: bool
    is_removed: bool = False
    ticket: int = 0
    has_conflict: bool = False

    @property
    def instance_ids(self) -> set[int]:
        """The instance ids in the directory: two if its log and store do not match."""
        return {self.identity.instance_id, self.store_instance_id} - {NO_INSTANCE}


class Ruling(enum.IntEnum):
    """
    What a member says about a data directory.  The numbers are those on the wire, and
    among members that disagree, the highest one counts.
    """

    UNKNOWN = 0
    """The member cannot tell."""
    AS_USUAL = 1
    """There is nothing to replace: the process goes on as without `--rejoin`."""
    LOST = 2
    """The member at that peer URL has lost its data, and is not replaced yet."""
    JOIN = 3
    """A new member at that peer URL awaits the process, which gives up its data."""


@frozen(slots=True)
class Verdict:
    """
    A member's response to a `RejoinRequest`.

    @ivar text: for the operator, what a replacement waits for, or why it is unknown.
    @ivar leader_url: the peer URL of the leader, if the sender knows another member as
        the leader.
    @ivar has_no_data: whether the sender says that it has no data itself.
    """

    ruling: Ruling
    text: str = ""
    is_from_leader: bool = False
    leader_url: str = ""
    has_no_data: bool = False


def request_frame(request: RejoinRequest) -> Frame:
    """Encode a request as a REJOIN frame."""
    own = request.identity
    url = own.url.encode("ascii")
    fixed = _REQUEST.pack(
        own.cluster_id,
        own.node_id,
        own.instance_id,
        request.store_instance_id,
        request.ticket,
        request.has_data,
        request.is_removed,
        len(url),
    )
    end = _REQUEST_END.pack(request.has_conflict)
    return FrameType.REJOIN, fixed + url + encode_starts(own.starts) + end


def own_request_frame(request: RejoinRequest | None) -> Frame:
    """Return the response to WHO_ASKS of a process that makes `request`, or none."""
    if request is None or not request.ticket:
        return FrameType.REFUSE, encode_refusal(_ASKS_FOR_NOTHING)
    return request_frame(request)


def decode_request(body: bytes) -> RejoinRequest:
    """
    Decode the body of a REJOIN frame.

    @raise ProtocolError: the body is invalid.
    """
    try:
        cluster, node, instance, of_store, ticket, has_data, is_removed, length = (
            _REQUEST.unpack_from(body)
        )
        url = body[_REQUEST.size :][:length].decode("ascii")
        parse_peer_url(url)
        starts = decode_starts(body[_REQUEST.size + length :])
        end = body[_REQUEST.size + length + len(encode_starts(starts)) :]
        [has_conflict] = _REQUEST_END.unpack_from(end)
    except (struct.error, ValueError) as error:
        raise ProtocolError(f"an invalid REJOIN frame: {error}") from None
    return RejoinRequest(
        identity=MemberIdentity(node, instance, cluster, url, starts),
        store_instance_id=of_store,
        has_data=has_data,
        is_removed=is_removed,
        ticket=ticket,
        has_conflict=has_conflict,
    )


def read_request(kind: FrameType, body: bytes) -> RejoinRequest | str:
    """
    Decode the response to WHO_ASKS: a request, or the reason why there is none.

    @raise ProtocolError: the frame is invalid.
    """
    if kind is FrameType.REFUSE:
        return decode_refusal(body).text
    if kind is not FrameType.REJOIN:
        raise ProtocolError(f"a {kind.name} frame in response to WHO_ASKS")
    return decode_request(body)


HAS_NO_DATA: Final = Verdict(Ruling.UNKNOWN, "it has no data either", has_no_data=True)
"""The response of a process that has no data, and has not started its node."""


def verdict_frame(verdict: Verdict) -> Frame:
    """Encode a verdict as a VERDICT frame."""
    url = verdict.leader_url.encode()
    text = verdict.text.encode()[:MAX_REFUSAL_BYTES]
    fixed = _VERDICT.pack(verdict.ruling, verdict.is_from_leader, len(url), len(text))
    end = _VERDICT_END.pack(_FORKED, verdict.has_no_data)
    return FrameType.VERDICT, fixed + url + text + end


def read_verdict(kind: FrameType, body: bytes) -> Verdict:
    """
    Decode the response to a REJOIN frame.  A refusal rules nothing.

    @raise ProtocolError: the frame is invalid.
    """
    if kind is FrameType.REFUSE:
        return Verdict(Ruling.UNKNOWN, decode_refusal(body).text)
    if kind is not FrameType.VERDICT or len(body) < _VERDICT.size:
        raise ProtocolError(f"a {kind.name} frame of {len(body)} bytes for a verdict")
    number, is_from_leader, url_length, text_length = _VERDICT.unpack_from(body)
    rest = body[_VERDICT.size :]
    if len(rest) < url_length + text_length:
        raise ProtocolError("a truncated VERDICT frame")
    # A later release may have further rulings.
    ruling = Ruling(number) if number <= max(Ruling) else Ruling.UNKNOWN
    text = rest[url_length:][:text_length].decode(errors="replace")
    url = rest[:url_length].decode(errors="replace")
    verdict = Verdict(ruling, text, is_from_leader, url)
    end = rest[url_length + text_length :]
    try:
        _, has_no_data = _VERDICT_END.unpack_from(end)
    except struct.error as error:
        raise ProtocolError(f"an invalid VERDICT frame: {error}") from None
    return evolve(verdict, has_no_data=has_no_data)
