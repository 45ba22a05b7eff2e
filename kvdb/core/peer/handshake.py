"""
The handshake: the first frame in each direction, and the reasons for a refusal.

The side that dialled sends a `Hello`; the other responds with its own, or with
a `Refusal`.  The side that dialled may in turn refuse the response.  The layouts of
both are in docs/internals/protocol.md.

Rules:

* These two layouts, and the frame's, are used to negotiate the version.  So they only
  gain fields at their ends, which earlier releases ignore.
* Cluster ids are compared first: node ids of different clusters are unrelated.
* A refusal names its remedy.  It reports a fault in the configuration; a network
  failure is never a refusal.
* A data directory that does not contain the newest start that was seen of it is an
  older copy of itself, and is refused (`kvdb.core.wal.starts`).

This module does no I/O.  The node knows which members exist and which were removed;
it decides through `PeerPolicy`, and may use `admit`.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Collection, Mapping
from typing import Final, Protocol

from attrs import field, frozen

from kvdb.common.escaping import shell_word
from kvdb.core.peer.addresses import parse_peer_url
from kvdb.core.peer.framing import ProtocolError
from kvdb.core.raft.messages import APPLY_THREAD, NO_NODE
from kvdb.core.store.membership.peer_urls import MAX_URL_BYTES
from kvdb.core.store.releases import MAX_VERSION, MIN_VERSION
from kvdb.core.wal.starts import (
    NO_INSTANCE,
    PeerStart,
    Starts,
    decode_starts,
    encode_starts,
)

PEER_MAGIC: Final = b"kvdbpeer"

NO_CLUSTER: Final = 0
"""The cluster id that a joining member uses until it has learned the real one."""

MAX_REFUSAL_BYTES: Final = 1024
"""The maximum size of a refusal's text on the wire; longer text is cut off."""

WAYS_UP: Final = (
    "Stop all members, upgrade them all, and start them.  Or upgrade one member at a"
    " time to 0.12.0 first"
)
"""What the operator of a cluster with too old a release can do."""

NOT_A_PEER_TEXT: Final = (
    b"This is the port on which the members of a kvdb cluster talk to each"
    b" other. Clients use this node's HTTP port, that of its client URL.\n"
)

NOT_A_PEER_RESPONSE: Final = (
    b"HTTP/1.1 400 Bad Request\r\n"
    b"Content-Type: text/plain; charset=utf-8\r\n"
    b"Content-Length: %d\r\n"
    b"Connection: close\r\n"
    b"\r\n%b" % (len(NOT_A_PEER_TEXT), NOT_A_PEER_TEXT)
)
"""The HTTP 400 response for a client that connects to the peer port by mistake."""

_HELLO: Final = struct.Struct(">8sHHQQQQBH")
_REFUSAL: Final = struct.Struct(">HH")
_INSTANCE: Final = struct.Struct(">Q")
_ABANDONED_IDS: Final = struct.Struct(">QQ")


class Purpose(enum.IntEnum):
    """
    Whether a peer connection carries Raft messages or a snapshot.  The values are the
    numbers sent on the wire.
    """

    MESSAGES = 1
    SNAPSHOT = 2


class RefusalCode(enum.IntEnum):
    """Why a peer is refused; the numbers are those on the wire."""

    OTHER = 0
    """
    A reason for refusal that only a later release knows; the refusal's text explains
    it.
    """
    WRONG_CLUSTER = 1
    UNKNOWN_MEMBER = 2
    REMOVED_MEMBER = 3
    WRONG_INSTANCE = 4
    WRONG_TARGET = 5
    UNSUPPORTED_VERSION = 6
    WRONG_CERTIFICATE = 7
    ROLLED_BACK = 8
    STILL_CONNECTED = 9
    ABANDONED_MEMBER = 10


@frozen(slots=True)
class Refusal:
    """
    The reason why a member refuses a connection with a peer.

    @ivar text: the reason and the remedy, as an error message.
    @ivar sender: the peer from which the refusal was received; `ANONYMOUS` if that peer
        did not identify itself.  None for a refusal that was made in this process.
    @ivar abandoned_ids: with `ABANDONED_MEMBER`, the cluster id and the instance id of
        the member that an operator has named as lost; None with every other code.
    """

    code: RefusalCode
    text: str
    sender: MemberIdentity | None = field(default=None, eq=False)
    abandoned_ids: tuple[int, int] | None = None


@frozen(slots=True)
class MemberIdentity:
    """
    How a member identifies itself in the handshake.

    @ivar cluster_id: the id of the member's cluster; `NO_CLUSTER` while the member is
        joining.
    @ivar url: the peer URL at which the member listens.
    @ivar starts: the history of the process starts on the member's data directory, by
        which peers recognize a copy of the directory; empty for a peer that is too old
        to be admitted.
    """

    node_id: int
    instance_id: int
    cluster_id: int
    url: str
    starts: Starts = Starts()


ANONYMOUS: Final = MemberIdentity(NO_NODE, NO_INSTANCE, NO_CLUSTER, "")
"""The sender of a refusal that names no sender."""


@frozen(slots=True)
class Hello:
    """
    The first frame that each side of a peer connection sends: the sender's identity,
    the member it wants to reach, and the protocol versions it speaks.

    @ivar target_instance: the instance id by which the sender knows the member
        `target`; `NO_INSTANCE` if it knows none.
    """

    identity: MemberIdentity
    target: int
    purpose: Purpose
    min_version: int = MIN_VERSION
    max_version: int = MAX_VERSION
    target_instance: int = NO_INSTANCE


class PeerPolicy(Protocol):
    """Decides which peers this member accepts connections with."""

    def judge(self, hello: Hello) -> Refusal | None:
        """
        Check the peer that sent `hello`; return a `Refusal`, or None to admit the peer.

        Called at every handshake, on both sides, and again for every open connection
        when the membership changes.
        """


def encode_hello(hello: Hello) -> bytes:
    """
    Encode the body of a HELLO frame.

    @raise ValueError: the sender's URL is too long.
    """
    identity = hello.identity
    url = identity.url.encode("ascii")
    if len(url) > MAX_URL_BYTES:
        raise ValueError(f"a peer URL is at most {MAX_URL_BYTES} bytes long")
    fixed = _HELLO.pack(
        PEER_MAGIC,
        hello.min_version,
        hello.max_version,
        identity.cluster_id,
        identity.node_id,
        identity.instance_id,
        hello.target,
        hello.purpose,
        len(url),
    )
    body = fixed + url + encode_starts(identity.starts)
    if hello.target_instance != NO_INSTANCE:
        body += _INSTANCE.pack(hello.target_instance)
    return body


def decode_hello(body: bytes) -> Hello:
    """
    Decode the body of a HELLO frame.

    @raise ProtocolError: the body is invalid.
    """
    if not body.startswith(PEER_MAGIC):
        raise ProtocolError("a HELLO without the magic number of kvdb peers")
    if len(body) < _HELLO.size:
        raise ProtocolError(f"a HELLO of {len(body)} bytes")
    _, low, high, cluster, node, instance, target, purpose, length = _HELLO.unpack_from(
        body
    )
    if low > high:
        raise ProtocolError(f"a HELLO with versions {low} to {high}")
    if not NO_NODE < node < APPLY_THREAD:
        raise ProtocolError(f"a HELLO from node {node}, which no member can be")
    if purpose not in (Purpose.MESSAGES, Purpose.SNAPSHOT):
        raise ProtocolError(f"a HELLO of unknown purpose {purpose}")
    encoded = body[_HELLO.size : _HELLO.size + length]
    try:
        url = encoded.decode("ascii")
        parse_peer_url(url)
    except ValueError as error:
        raise ProtocolError(f"a HELLO with an invalid URL: {error}") from None
    if len(encoded) < length:
        raise ProtocolError("a HELLO with a truncated URL")
    starts, target_instance = Starts(), NO_INSTANCE
    # Of a peer that is too old, only as much is read as its refusal needs.
    if high >= MIN_VERSION:
        try:
            starts = decode_starts(body[_HELLO.size + length :])
        except (struct.error, ValueError) as error:
            raise ProtocolError(f"a HELLO with invalid starts: {error}") from None
        rest = body[_HELLO.size + length + len(encode_starts(starts)) :]
        if len(rest) >= _INSTANCE.size:
            [target_instance] = _INSTANCE.unpack_from(rest)
    identity = MemberIdentity(node, instance, cluster, url, starts)
    return Hello(identity, target, Purpose(purpose), low, high, target_instance)


def encode_refusal(refusal: Refusal, sender: Hello | None = None) -> bytes:
    """Encode the body of a REFUSE frame, in which `sender` identifies this member."""
    text = refusal.text.encode()[:MAX_REFUSAL_BYTES]
    hello = b"" if sender is None else encode_hello(sender)
    # A HELLO has no fixed end, so the ids precede it.
    ids = (
        b""
        if refusal.abandoned_ids is None
        else _ABANDONED_IDS.pack(*refusal.abandoned_ids)
    )
    return _REFUSAL.pack(refusal.code, len(text)) + text + ids + hello


def decode_refusal(body: bytes) -> Refusal:
    """
    Decode the body of a REFUSE frame.

    @raise ProtocolError: the body is truncated or invalid, or its text is too long.
    """
    if len(body) < _REFUSAL.size:
        raise ProtocolError(f"a REFUSE of {len(body)} bytes")
    number, length = _REFUSAL.unpack_from(body)
    text = body[_REFUSAL.size :][:length]
    if len(text) < length or length > MAX_REFUSAL_BYTES:
        raise ProtocolError(f"a REFUSE with a text of {length} bytes")
    # A later release may send a code that is unknown here; its text still helps.
    known = number in RefusalCode._value2member_map_
    code = RefusalCode(number) if known else RefusalCode.OTHER
    rest = body[_REFUSAL.size + length :]
    abandoned_ids = None
    if code is RefusalCode.ABANDONED_MEMBER and len(rest) >= _ABANDONED_IDS.size:
        abandoned_ids, rest = (
            _ABANDONED_IDS.unpack_from(rest),
            rest[_ABANDONED_IDS.size :],
        )
    sender = decode_hello(rest).identity if rest.startswith(PEER_MAGIC) else ANONYMOUS
    return Refusal(code, text.decode("utf-8", "replace"), sender, abandoned_ids)


def negotiate(mine: Hello, theirs: Hello) -> int | None:
    """The highest protocol version that both sides of a handshake support, or None."""
    version = min(mine.max_version, theirs.max_version)
    low = max(mine.min_version, theirs.min_version)
    return version if version >= low else None


def version_refusal(mine: Hello, theirs: Hello) -> Refusal:
    """
    Create the refusal for a peer that has no protocol version in common with this
    member.
    """
    if theirs.max_version < MIN_VERSION:
        return Refusal(
            RefusalCode.UNSUPPORTED_VERSION,
            f"member {theirs.identity.node_id} runs kvdb 0.10.0 or an earlier release,"
            f" with which member {mine.identity.node_id} cannot work.  {WAYS_UP}",
        )
    return Refusal(
        RefusalCode.UNSUPPORTED_VERSION,
        f"member {mine.identity.node_id} speaks peer protocol versions"
        f" {mine.min_version} to {mine.max_version}, member {theirs.identity.node_id}"
        f" {theirs.min_version} to {theirs.max_version}: upgrade the older one, first"
        " to a release that speaks a version of each",
    )


def admit(
    hello: Hello,
    local: MemberIdentity,
    instances: Mapping[int, int],
    removed: Collection[int],
    starts: Mapping[int, PeerStart],
) -> Refusal | None:
    """
    Check a peer's HELLO against the known membership; return a `Refusal`, or None to
    admit the peer.

    A peer that this member knows neither as a member nor as removed is admitted if it
    has the cluster's id.  The peer learned that id from a member, so this member's
    membership is out of date, and it must accept any peer that can bring it up to date
    (Ongaro's Raft thesis, section 4.2.1).

    @param instances: the random id of each member's data directory, by node id;
        `NO_INSTANCE` if none is recorded yet.
    @param removed: the node ids of former members.
    @param starts: the newest process start that this member has seen of each peer, by
        node id.  A peer whose history lacks that start runs on an older copy of its
        data directory.
    """
    peer = hello.identity
    joining = NO_CLUSTER in (peer.cluster_id, local.cluster_id)
    if not joining and peer.cluster_id != local.cluster_id:
        return _wrong_cluster(peer, local)
    if hello.target != local.node_id:
        return _wrong_target(hello, local)
    if peer.node_id in removed:
        return _removed_member(peer)
    if peer.node_id not in instances:
        return _unknown_member(peer) if peer.cluster_id == NO_CLUSTER else None
    # A member with a new data directory has forgotten its votes, and could vote twice
    # in one term.
    if instances[peer.node_id] not in (NO_INSTANCE, peer.instance_id):
        return _wrong_instance(peer)
    # An older copy of the directory has lost votes and acknowledged entries too.
    if is_older_copy(peer, starts):
        return _rolled_back(peer, local, starts[peer.node_id])
    return None


def is_older_copy(peer: MemberIdentity, starts: Mapping[int, PeerStart]) -> bool:
    """Whether the data directory of `peer` lacks the start that `starts` has of it."""
    last_seen = starts.get(peer.node_id)
    return (
        last_seen is not None
        and last_seen.instance_id == peer.instance_id
        and peer.starts.count > 0
        and not peer.starts.remembers(last_seen.start)
    )


def _wrong_cluster(peer: MemberIdentity, local: MemberIdentity) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_CLUSTER,
        f"this is member {local.node_id} of cluster {local.cluster_id:016x};"
        f" you are member {peer.node_id} of cluster {peer.cluster_id:016x}:"
        " one of the two has a wrong --cluster or a wrong --data-dir, or is new and was"
        " started without --join: then start it with --join and an empty --data-dir",
    )


def _wrong_target(hello: Hello, local: MemberIdentity) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_TARGET,
        f"this is member {local.node_id}, not member {hello.target}: two"
        " members have been given the same URL, or one was started with"
        " another's --id, or with the data directory of a removed member",
    )


def _removed_member(peer: MemberIdentity) -> Refusal:
    return Refusal(
        RefusalCode.REMOVED_MEMBER,
        f"member {peer.node_id} was removed from the cluster, and ids are not reused:"
        f" to add it again, run kvdbctl member add {shell_word(peer.url)}, and start"
        " it as that command says, with --join and an empty --data-dir",
    )


def _unknown_member(peer: MemberIdentity) -> Refusal:
    return Refusal(
        RefusalCode.UNKNOWN_MEMBER,
        f"member {peer.node_id} is not in the cluster yet: add it (POST"
        f" /{peer.node_id} with the body {peer.url} to any member)",
    )


def _wrong_instance(peer: MemberIdentity) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_INSTANCE,
        f"member {peer.node_id} was known with another data directory; a member that"
        " lost its data may have forgotten a vote, so it cannot rejoin under its old"
        " id: mount its volume and start it with its original directory, or replace it"
        f" (kvdbctl member replace {peer.node_id})",
    )


def _rolled_back(
    peer: MemberIdentity, local: MemberIdentity, last_seen: PeerStart
) -> Refusal:
    return Refusal(
        RefusalCode.ROLLED_BACK,
        f"the data directory of member {peer.node_id} is an older copy of itself:"
        f" member {local.node_id} has seen its start {last_seen.start.number},"
        " which is not recorded there.  Votes and writes that it acknowledged since are"
        " lost, so it cannot rejoin: start it with its original directory, or replace"
        f" it (kvdbctl member replace {peer.node_id})",
    )
