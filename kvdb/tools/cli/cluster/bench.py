"""
`bench`: a quick measurement of writes and reads per second.

For comparisons use `make bench` (docs/reference/performance.md): a single client in
Python is saturated long before a cluster is.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from typing import Any, Final

import click
from attrs import define, field
from rich.live import Live
from rich.text import Text
from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from kvdb.client.client import Client
from kvdb.client.errors import ClientError, NotFound, OutcomeUnknown
from kvdb.client.network.calls import MAX_REQUESTS
from kvdb.tools.cli.runtime.console import DONE, UNAVAILABLE
from kvdb.tools.cli.runtime.options import Amount, Command, Count, key_argument
from kvdb.tools.cli.runtime.session import Job, Session

STEP: Final = 1.02
"""The ratio between the bounds of a histogram bucket: latencies are accurate to 2 %."""

TELL_SECONDS: Final = 0.5
"""Seconds between two updates of the live figures that `bench` shows."""

MAX_BENCH_BYTES: Final = 1 << 20
"""The maximum size of the values that `bench` writes, in bytes."""

MAX_BENCH_KEYS: Final = 100_000
"""The maximum number of different keys that `bench` writes."""


@define(slots=True)
class RequestLatencies:
    """A histogram of request latencies."""

    count: int = 0
    failed: int = 0
    longest: float = 0.0
    _classes: dict[int, int] = field(factory=dict)

    def add(self, seconds: float) -> None:
        """Record the latency of a successful request."""
        number = math.floor(math.log(max(seconds, 1e-6), STEP))
        self._classes[number] = self._classes.get(number, 0) + 1
        self.count += 1
        self.longest = max(self.longest, seconds)

    def at(self, share: float) -> float | None:
        """The latency at a quantile, in seconds; None if there were no requests."""
        wanted = math.ceil(share * self.count)
        seen = 0
        for number in sorted(self._classes):
            seen += self._classes[number]
            if seen >= wanted:
                return min(STEP ** (number + 1), self.longest)
        return None


@define(slots=True, eq=False)
class Written:
    """
    Tracks the keys that `bench` has or may have written, so that it deletes no others.
    """

    _client: Client
    _value: bytes
    _there: dict[bytes, None] = field(factory=dict)
    _unknown: dict[str, bytes] = field(factory=dict)

    async def put(self, name: bytes) -> None:
        """Write the key `name`, and remember it for deletion after the benchmark."""
        token = self._client.new_idempotency_key()
        self._unknown[token] = name
        try:
            await self._client.put(name, self._value, idempotency_key=token)
        except OutcomeUnknown:
            raise
        except ClientError:
            del self._unknown[token]  # nothing was done
            raise
        del self._unknown[token]
        self._there[name] = None

    @property
    def keys(self) -> list[bytes]:
        """The keys of the benchmark that exist or may exist in the cluster."""
        return list(self._there | dict.fromkeys(self._unknown.values()))

    async def remove(self, concurrency: int) -> None:
        """
        Delete the keys that the benchmark has written.

        @raise ClientError: a deletion failed; the remaining `keys` may still exist.
        """
        tokens: dict[bytes, list[str]] = {}
        for token, name in self._unknown.items():
            tokens.setdefault(name, []).append(token)
        names = self.keys

        async def line(first: int) -> None:
            for name in names[first::concurrency]:
                for token in tokens.get(name, ()):
                    # Settle the unknown outcome first: the write could still be applied
                    # after the deletion.
                    await self._client.put(name, self._value, idempotency_key=token)
                    self._there[name] = None
                    del self._unknown[token]
                try:
                    await self._client.delete(name)
                except NotFound:
                    pass  # deleted by another client
                del self._there[name]

        await _all(line(number) for number in range(concurrency))


@click.command("bench", cls=Command)
@click.option(
    "--seconds", type=Amount(0.1, 3600), default=5.0, help="Duration of each phase."
)
@click.option(
    "--concurrency",
    type=Count(1, MAX_REQUESTS),
    default=16,
    help="Concurrent requests.",
)
@click.option(
    "--value-bytes",
    type=Count(0, MAX_BENCH_BYTES),
    default=100,
    help="Size of each value.",
)
@click.option(
    "--keys", type=Count(1, MAX_BENCH_KEYS), default=1000, help="Number of keys."
)
@click.option("--prefix", default="/bench/", help="Prefix of the keys.")
@click.option(
    "--stale", is_flag=True, help="Measure stale reads, not linearizable ones."
)
@click.option("--keep", is_flag=True, help="Do not delete the keys at the end.")
def bench(
    seconds: float,
    concurrency: int,
    value_bytes: int,
    keys: int,
    prefix: str,
    stale: bool,
    keep: bool,
) -> Job:
    """
    Measure puts, then gets, for --seconds each.

    It is one Python process, so its own CPU limits it long before a cluster does.
    """
    start = key_argument(prefix)
    value = b"v" * value_bytes

    async def job(session: Session) -> int:
        client, clock = session.client, session.reactor
        names = [start + b"%d" % number for number in range(keys)]
        written = Written(client, value)
        puts, gets = RequestLatencies(), RequestLatencies()
        taken = {"put": seconds, "get": seconds}

        async def get(name: bytes) -> None:
            try:
                await client.get(name, stale=stale)
            except NotFound:
                pass  # not written in the first phase

        loads = (("put", written.put, puts), ("get", get, gets))
        try:
            with _Figures(session, puts, gets) as figures:
                for kind, one, told in loads:
                    began = clock.seconds()
                    figures.begin(kind)
                    ends = began + seconds
                    await _load(clock, one, names, told, concurrency, ends)
                    taken[kind] = clock.seconds() - began
        finally:
            if not keep:
                try:
                    await _to_its_end(written.remove(concurrency))
                except ClientError:
                    left = len(written.keys)
                    session.note(f"up to {left} keys under {prefix} were not deleted")
                    raise
        rows = [
            _row("put", puts, taken["put"]),
            _row("get", gets, taken["get"]),
        ]
        if session.as_json:
            for row in rows:
                session.json(row)
        else:
            session.table(_HEADS, [list(row.values()) for row in rows], _HEADS[1:])
        return DONE if puts.count and gets.count else UNAVAILABLE

    return job


_HEADS: Final = ("what", "per_second", "p50_ms", "p99_ms", "max_ms", "failed")


def _row(kind: str, told: RequestLatencies, seconds: float) -> dict[str, Any]:
    values = (
        kind,
        round(told.count / max(seconds, 1e-9)),
        *(_ms(told.at(share)) for share in (0.5, 0.99)),
        _ms(told.longest if told.count else None),
        told.failed,
    )
    return dict(zip(_HEADS, values, strict=True))


def _ms(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds * 1000, 2)


async def _load(
    clock: Any,
    one: Callable[[bytes], Coroutine[Any, Any, None]],
    names: list[bytes],
    told: RequestLatencies,
    concurrency: int,
    ends: float,
) -> None:
    """Send requests until `ends`, with `concurrency` sequences of them in parallel."""

    async def line(first: int) -> None:
        number = first
        while (began := clock.seconds()) < ends:
            try:
                await one(names[number % len(names)])
            except ClientError:
                told.failed += 1
                if told.failed > concurrency and not told.count:
                    raise  # the cluster is not reachable
            else:
                told.add(clock.seconds() - began)
            number += concurrency

    await _all(line(number) for number in range(concurrency))


async def _to_its_end(work: Coroutine[Any, Any, None]) -> None:
    """Run `work` to its end, even if cancelled; then raise the cancellation."""
    ended: list[Any] = []
    is_cancelled = False
    waiting: Deferred[None] = Deferred()

    def tell(result: Any) -> None:
        ended.append(result)
        waiting.callback(None)

    Deferred.fromCoroutine(work).addBoth(tell)
    while not ended:
        try:
            await waiting
        except CancelledError:
            is_cancelled = True
            waiting = Deferred()
    if isinstance(ended[0], Failure):
        ended[0].raiseException()
    if is_cancelled:
        raise CancelledError


async def _all(lines: Any) -> None:
    """
    Run the coroutines `lines` concurrently, and wait for all of them even if one fails,
    so that the outcome of each write is known.
    """
    running = [Deferred.fromCoroutine(line) for line in lines]
    for _, result in await DeferredList(running, consumeErrors=True):
        if isinstance(result, Failure):
            error = result.value
            if isinstance(error, OutcomeUnknown):
                # Without the idempotency key: bench has no option to retry a write.
                raise OutcomeUnknown(str(error), endpoint=error.endpoint)
            result.raiseException()


class _Figures:
    """Shows a running benchmark's live figures, if standard error is a terminal."""

    def __init__(
        self, session: Session, puts: RequestLatencies, gets: RequestLatencies
    ) -> None:
        self._told = {"put": puts, "get": gets}
        self._clock = session.reactor
        self._kind, self._before = "", 0
        console = session.console
        self._live = Live(console=console, auto_refresh=False, transient=True)
        self._moves = console.is_terminal
        self._call = LoopingCall(self._tell)
        self._call.clock = self._clock

    def begin(self, kind: str) -> None:
        """Start to show the figures of the benchmark's phase `kind`: `put` or `get`."""
        self._kind = kind
        self._before = self._told[kind].count

    def __enter__(self) -> _Figures:
        if self._moves:
            self._live.start()
            self._call.start(TELL_SECONDS, now=False)
        return self

    def __exit__(self, *_: object) -> None:
        if self._moves:
            self._call.stop()
            self._live.stop()

    def _tell(self) -> None:
        told = self._told[self._kind]
        rate = (told.count - self._before) / TELL_SECONDS
        self._before = told.count
        p50, p99 = _ms(told.at(0.5)), _ms(told.at(0.99))
        text = f"{self._kind}  {rate:.0f}/s  p50 {p50} ms  p99 {p99} ms"
        if told.failed:
            text += f"  {told.failed} failed"
        self._live.update(Text(text), refresh=True)
