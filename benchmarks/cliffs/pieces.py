"""
The pieces of work of the suite cliffs, with their goals, and the result of one piece.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Sequence
from typing import Final

from attrs import frozen

from benchmarks.latency import Latency

SUITE: Final = "cliffs"

MEAN_GOAL: Final = 1.25
"""The most for the geometric mean of the pieces' times, each divided by etcd's."""


@frozen(slots=True)
class Piece:
    """
    A fixed amount of work, which the Go client knows by the same name.

    @ivar needs: the earlier piece whose writes this one uses, if any.
    @ivar goal: the most for kvdb's elapsed time divided by etcd's.
    @ivar only_reads: whether the piece can be repeated on the same store.
    """

    name: str
    needs: str | None = None
    goal: float = 3.0
    only_reads: bool = False


PIECES: Final = {
    piece.name: piece
    for piece in (
        Piece("load"),
        Piece("read-all", "load", only_reads=True),
        Piece("walk", "load", only_reads=True),
        Piece("keys-only", "load", only_reads=True),
        Piece("newest-ten", "load", only_reads=True),
        Piece("changed-since", "load", only_reads=True),
        Piece("rewrite", "load"),
        Piece("walk-past", "rewrite", only_reads=True),
        Piece("replay", "rewrite", only_reads=True),
        Piece("replay-previous", "rewrite", only_reads=True),
        Piece("random-gets", "load", only_reads=True),
        Piece("txn-gets", "load", only_reads=True),
        Piece("snapshot", "rewrite", goal=10.0, only_reads=True),
        Piece("hash", "rewrite", only_reads=True),
        Piece("compact", "rewrite", goal=2.0),
        Piece("delete-all", "load"),
        Piece("large-puts"),
        Piece("large-gets", "large-puts", only_reads=True),
        Piece("fan-out"),
        Piece("open-watches"),
        Piece("puts-among-watches"),
        Piece("grants"),
        Piece("list-leases", "grants", only_reads=True),
        Piece("renew-once"),
        Piece("time-to-live"),
        Piece("revoke-large"),
        Piece("contended-lock"),
        Piece("connections"),
        Piece("status"),
        Piece("json-puts", goal=1.5),
        Piece("json-gets", "json-puts", goal=1.5),
        Piece("json-lists", "json-puts", goal=2.0),
        Piece("json-txns", "json-puts", goal=1.5),
        Piece("json-deletes", "json-puts", goal=1.5),
        Piece("json-renewals", goal=1.5),
    )
}
"""The pieces by name, in the order in which they must run."""


def with_prerequisites(names: Iterable[str]) -> list[Piece]:
    """The named pieces and all that they need, in the order in which they run."""
    wanted = set(names)
    for piece in reversed(PIECES.values()):
        if piece.name in wanted and piece.needs is not None:
            wanted.add(piece.needs)
    return [piece for piece in PIECES.values() if piece.name in wanted]


@frozen(slots=True)
class Waits:
    """
    How long the probe's small puts took while a piece ran.

    @ivar puts: the number of puts, including those that failed.
    """

    puts: int
    failed: int
    latency: Latency


@frozen(slots=True)
class Timing:
    """
    The result of one piece on one system.  A piece with a `failure` has no figures.

    @ivar cpu_seconds: the CPU time of all members together.
    @ivar peak_bytes: the most resident memory that one member had; None if unknown.
    @ivar waits: None without the probe.
    """

    piece: str
    system: str
    seconds: float | None = None
    cpu_seconds: float | None = None
    peak_bytes: int | None = None
    waits: Waits | None = None
    failure: str | None = None


def multiple(
    timings: Sequence[Timing], piece: str, ours: str, theirs: str
) -> float | None:
    """The elapsed time of `ours` divided by that of `theirs`; None without both."""
    seconds = {one.system: one.seconds for one in timings if one.piece == piece}
    dividend, divisor = seconds.get(ours), seconds.get(theirs)
    return dividend / divisor if dividend and divisor else None


def mean_multiple(
    timings: Sequence[Timing], pieces: Iterable[str], ours: str, theirs: str
) -> float | None:
    """The geometric mean of `multiple` over `pieces`; None if any has no multiple."""
    multiples = [multiple(timings, piece, ours, theirs) for piece in pieces]
    known = [one for one in multiples if one is not None]
    return statistics.geometric_mean(known) if known == multiples else None
