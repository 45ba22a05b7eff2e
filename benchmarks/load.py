"""
Descriptions of loads, and their results.

`load.lua` and `goload` generate keys and values in the same way: key 7 is
`k00000007`, and its value is a part of one random text, at an offset that depends on
the key, so that few values are equal.
"""

from __future__ import annotations

import random
import string
from enum import Enum
from typing import Final

from attrs import define, field, frozen

from benchmarks.latency import Latency

MAX_KEYS: Final = 10**8
"""The names of keys have eight digits."""

MAX_FILLED_BYTES: Final = 1 << 26
"""Maximum size of all preloaded values; with large values, fewer keys are used."""

OWN_PREFIX: Final = "/updated/"
"""Begins the keys that belong to one caller; `ownPrefix` in goload/grpc.go."""

KEY_PREFIX: Final = "k"

TEXT_STEPS: Final = 1 << 14
"""Number of offsets in the random text at which a value may begin, 3 bytes apart."""


class Kind(Enum):
    """The kind of requests."""

    PUT = "put"
    GET = "get"
    """Linearizable reads."""

    EXPIRE = "expire"
    """Puts of keys that expire after `Load.ttl`; over gRPC, each with a grant."""

    BURST = "burst"
    """One such put of every key, so that all expire `Load.ttl` after the start."""

    # The following ones require gRPC.

    UPDATE = "update"
    """Transactions: a write of the caller's key if its revision is the same; else a
    read."""

    THREE_PUTS = "three-puts"
    """Transactions with one condition and three puts."""

    LOCK = "lock"
    """Acquisitions and releases of a `Mutex` of etcd's client, one for each caller."""

    REGISTER = "register"
    """Sequences of three requests: grant a lease, put a key with it, and revoke it."""

    PAGE = "page"
    """Linearizable reads of the first `Load.span` keys from a random key to the last
    key, with the count of that whole range."""

    FILL = "fill"
    """One write of every key, many in each transaction."""

    COUNT = "count"
    """Counts of the keys from a random key on (see `Load.starts`)."""

    RENEW = "renew"
    """Lease keep-alives: each caller has a stream, and eight leases."""

    @property
    def reads(self) -> bool:
        """Whether keys must be preloaded."""
        return self not in (Kind.PUT, Kind.EXPIRE, Kind.BURST, Kind.FILL)


class Skew(Enum):
    """The distribution of the keys."""

    UNIFORM = "uniform"
    ZIPFIAN = "zipfian"


@frozen(slots=True)
class Load:
    """
    @ivar connections: the number of connections.
    @ivar keys: the number of keys.
    @ivar callers: how many share the connections, with one request at a time each; 0
        for one per connection.  HTTP/1.1 cannot share a connection, so the Go client
        then opens one for each caller.
    @ivar prefix: begins all keys.
    @ivar watchers: the number of watchers that receive every write of `Kind.UPDATE`.
    @ivar all_members: whether requests go to all members in turn, not to one.
    @ivar logs_in: whether requests carry the token of the user in `accounts`.
    @ivar starts: the range of a page or a count starts at a random one of this many
        first keys.  A count requires it; with 0, a page starts at any key.
    @ivar ttl: the seconds after which keys expire.  Only the Go client supports it.
    """

    kind: Kind
    connections: int
    value_bytes: int
    keys: int
    skew: Skew = Skew.UNIFORM
    seed: int = 1
    callers: int = 0
    span: int = 0
    prefix: str = KEY_PREFIX
    watchers: int = 0
    all_members: bool = False
    starts: int = 0
    logs_in: bool = False
    ttl: int = 0

    @property
    def filled_keys(self) -> int:
        """The number of keys, if they must be preloaded."""
        return max(1, min(self.keys, MAX_FILLED_BYTES // self.value_bytes))


@frozen(slots=True)
class Figures:
    """
    The results of a load.

    @ivar errors: the number of errors by kind; any error makes the figures invalid.
    @ivar client_cpu_seconds: the CPU time of the client, if it is known.
    """

    requests: int
    seconds: float
    latency: Latency
    errors: dict[str, int] = field(factory=dict)
    client_cpu_seconds: float | None = None

    @property
    def rate(self) -> float:
        """Requests per second."""
        return self.requests / self.seconds if self.seconds > 0 else 0.0

    @property
    def problem(self) -> str | None:
        """Why the figures are invalid, or None."""
        if self.errors:
            return ", ".join(f"{count} {name}" for name, count in self.errors.items())
        return None if self.requests else "no responses"


def key_name(number: int) -> str:
    """The name of a key."""
    return f"{KEY_PREFIX}{number:08d}"


@define(slots=True)
class Values:
    """The values of all keys, of one size."""

    size: int
    _text: str = field(init=False, repr=False)

    def __attrs_post_init__(self) -> None:
        letters = string.ascii_letters + string.digits
        chosen = random.Random(1).choices(letters, k=self.size + 3 * TEXT_STEPS)
        self._text = "".join(chosen)

    def of(self, key: int) -> bytes:
        """The value of a key."""
        place = 3 * (key * 7919 % TEXT_STEPS)
        return self._text[place : place + self.size].encode()
