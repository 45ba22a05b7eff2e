"""
The bytes of the renewals that a follower forwards to its leader, and of their results;
see "Calls to the leader" in docs/internals/protocol.md.

Rule: any bytes either decode or raise `ValueError`.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from attrs import field, frozen

from kvdb.api.queries.renewals import RENEWED_TOGETHER

MAX_CREDENTIAL_BYTES: Final = 2048
"""The longest credentials that a follower forwards to its leader with a renewal.  It
checks longer ones itself."""

NO_VOUCHER: Final = bytes(32)
"""Stands in for the voucher of a member that has not checked a client's secret."""

_REQUEST: Final = struct.Struct(">QBHB")
_NAME_LENGTH: Final = struct.Struct(">H")
_RESULT: Final = struct.Struct(">BQ")
_MAX_ADDRESS_BYTES: Final = 255


class CredentialKind(enum.IntEnum):
    """
    How a client has identified itself.  The values are the numbers sent on the wire.

    @ivar NAME: a user name that the follower has verified, such as a certificate's.
    @ivar TOKEN: a token of etcd's API.
    @ivar HEADER: the value of an `Authorization` header.
    @ivar VOUCHED_HEADER: a voucher (`Guard.voucher_of`) or `NO_VOUCHER`, followed by
        such a value.  The response then ends with the leader's voucher.
    """

    NONE = 0
    NAME = 1
    TOKEN = 2
    HEADER = 3
    VOUCHED_HEADER = 4


@frozen(slots=True)
class Credentials:
    """
    What a client has presented with a renewal.

    @ivar address: the client's IP address, by which wrong secrets are counted; empty
        unless the credentials are a header.
    """

    kind: CredentialKind = CredentialKind.NONE
    data: bytes = field(default=b"", repr=False)
    address: str = ""


class RenewalRequest(NamedTuple):
    """
    Renewals of the clients that have the same credentials.

    @ivar access_digest: the digest of the follower's access file; 0 without one.
    """

    access_digest: int
    credentials: Credentials
    leases: Sequence[int]


class Verdict(enum.IntEnum):
    """
    What became of a forwarded renewal.  The values are the numbers sent on the wire.

    @ivar COMMITTED: the renewal was applied, perhaps to find that the lease has ended.
    @ivar DENIED: the client may not write all keys of the lease.
    @ivar DECLINED: nothing was done, and the follower is to serve the renewal itself.
    @ivar UNKNOWN: the renewal was proposed, but not confirmed in time.
    """

    COMMITTED = 0
    WRONG_CREDENTIALS = 1
    NO_ROLE = 2
    DENIED = 3
    DECLINED = 4
    UNKNOWN = 5


class RenewalResult(NamedTuple):
    """
    The result of one forwarded renewal.

    @ivar ttl: the seconds for which the lease was renewed; 0 if it was not.
    """

    verdict: Verdict
    ttl: int = 0


def encode_request(request: RenewalRequest) -> bytes:
    """Encode renewals as the request of a call to the leader."""
    digest, credentials, leases = request
    data = credentials.data
    address = credentials.address.encode("ascii", "replace")[:_MAX_ADDRESS_BYTES]
    head = _REQUEST.pack(digest, credentials.kind, len(data), len(address))
    return head + data + address + struct.pack(f">{len(leases)}Q", *leases)


def decode_request(data: bytes) -> RenewalRequest:
    """
    Decode the request of a call to the leader.

    @raise ValueError: the request is invalid.
    """
    if len(data) < _REQUEST.size:
        raise ValueError("a truncated request for renewals")
    digest, kind, length, address_length = _REQUEST.unpack_from(data)
    middle = _REQUEST.size + length
    end = middle + address_length
    count, rest = divmod(len(data) - end, 8)
    if rest or not 0 < count <= RENEWED_TOGETHER or length > MAX_CREDENTIAL_BYTES:
        raise ValueError("a request for renewals with invalid lengths")
    address = data[middle:end].decode("ascii")
    shown = Credentials(CredentialKind(kind), data[_REQUEST.size : middle], address)
    return RenewalRequest(digest, shown, struct.unpack_from(f">{count}Q", data, end))


def encode_response(user: str | None, results: Sequence[RenewalResult]) -> bytes:
    """Encode the results of a call's renewals, and the name of their client's user."""
    name = (user or "").encode()
    parts = [_RESULT.pack(*result) for result in results]
    return b"".join([_NAME_LENGTH.pack(len(name)), name, *parts])


def decode_response(data: bytes, count: int) -> tuple[str | None, list[RenewalResult]]:
    """
    Decode the user's name and the results from the response to `count` renewals.

    @raise ValueError: the response is invalid.
    """
    start = _NAME_LENGTH.size + int.from_bytes(data[: _NAME_LENGTH.size], "big")
    if len(data) != start + count * _RESULT.size:
        raise ValueError("results of renewals with invalid lengths")
    results = [
        RenewalResult(Verdict(verdict), ttl)
        for verdict, ttl in _RESULT.iter_unpack(data[start:])
    ]
    return data[_NAME_LENGTH.size : start].decode() or None, results
