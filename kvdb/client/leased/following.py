"""
Waits for a change of keys with a watch, and with reads if the watch is in doubt.

A watch on a member that hangs stays silent for longer than most leases last.  So the
keys are read whenever nothing has proved them unchanged for a third of the lease's TTL.
A member's confirmations of the watch are such proofs (`WatchProof`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvdb.client.errors import ClientError, Compacted
from kvdb.client.leased.renewer import RENEWALS, Renewer
from kvdb.client.leased.tasks import Flag, is_discarded
from kvdb.client.model import Delete, Event
from kvdb.client.operations.watch_proof import WatchProof
from kvdb.client.watch import Watch


class Poll(NamedTuple):
    """
    How the keys of a watch are read while it is in doubt.

    @ivar has_changed: reads them, and returns whether the wait is over.  Its
        `ClientError` proves nothing, and is ignored.
    @ivar pause: waits for at least the given seconds.
    """

    has_changed: Callable[[], Awaitable[bool]]
    pause: Callable[[float], Awaitable[None]]


async def is_deletion(event: Event) -> bool:
    """Whether `event` is a deletion.  It is a coroutine to suit `follow`."""
    return isinstance(event, Delete)


async def always(_: object = None) -> bool:
    """Return True, so that any event or any doubt ends `follow`."""
    return True


async def follow(
    reactor: Any,
    watch: Watch,
    lease: Renewer | None = None,
    seconds: float | None = None,
    *,
    until: Callable[[Event], Awaitable[bool]] = is_deletion,
    poll: Poll | None = None,
) -> None:
    """
    Wait until a new `watch` reports an event for which `until` is true or may have
    missed one, `poll` finds a change, `lease` is lost, or `seconds` have passed.  The
    caller must read the keys to learn which.

    @raise ClientError: the watch has failed.
    """
    ends: list[Deferred[None]] = []
    if lease is not None:
        ends.append(lease.when_lost())
        if poll is not None:
            period = lease.ttl / RENEWALS
            proof = watch._ask_for_proof(period)
            ends.append(Deferred.fromCoroutine(_poll(reactor, poll, proof, period)))
    ends.append(Deferred.fromCoroutine(_watch(watch, until)))
    over = Flag(reactor)
    failures: list[Failure] = []
    for end in ends:
        end.addErrback(failures.append).addCallback(over.set)
    try:
        await over.wait(seconds)
    finally:
        if not is_discarded():
            for end in ends:
                end.cancel()
    for failure in failures:
        if not failure.check(CancelledError, Compacted):
            failure.raiseException()


async def _watch(watch: Watch, until: Callable[[Event], Awaitable[bool]]) -> None:
    async with watch:
        async for event in watch:
            if await until(event):
                return


async def _poll(reactor: Any, poll: Poll, proof: WatchProof, period: float) -> None:
    known_at: float = reactor.seconds()
    while True:
        await poll.pause(max(known_at + period - reactor.seconds(), 0.0))
        if proof.complete_at > known_at:
            known_at = proof.complete_at
            continue
        with suppress(ClientError):
            if await poll.has_changed():
                return
        known_at = reactor.seconds()
