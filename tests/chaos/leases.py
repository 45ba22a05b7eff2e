"""
Many leases, while the leader is killed again and again.

::

    python -m tests.chaos.leases --minutes 5

Each lease has a key.  One client renews all leases over gRPC, with one stream for each
member, and abandons some at random; a watcher tells when their keys are deleted.  A new
lease takes the place of each that ends.  The exit status is 1 if a check fails:

* no lease ends early: less than its time after the client sent the grant, or the last
  renewal that succeeded;
* after the last fault all leases end.

How late they ended is reported: after their time, and after the bound that
`kvdb.core.node.leases.lease_expiry` states.

On a busy machine, those delays reflect the machine's load more than kvdb.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from heapq import heappop, heappush
from pathlib import Path
from typing import Any, Final

import grpc
from attrs import define, field, frozen

from kvdb.api.etcd import errors
from kvdb.api.etcd.messages import (
    Event,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    PutRequest,
)
from kvdb.core.node.leases.lease_expiry import GRACE_SECONDS
from tests.chaos.cluster import TICK, Cluster, Node
from tests.chaos.etcd_caller import CHANNEL_OPTIONS, result_of
from tests.chaos.leaders import Leadership, LeaderWatch
from tests.chaos.run import Failed, tracebacks
from tests.chaos.watcher import Watcher
from tests.support.grpc_methods import method

LEASES: Final = 10_000
TTLS: Final = range(5, 31)
KILL_SECONDS: Final = 10.0

ABANDONED: Final = 0.05
"""The share of renewals in whose place a lease is abandoned."""

GRANTERS: Final = 64
"""Leases that are created at the same time."""

FILL_SECONDS: Final = 180.0
"""
Within this time all leases must have been created; then the first leader is killed.
"""

STREAM_SECONDS: Final = 30.0
"""How long a stream of renewals lasts."""

WRITE_FAILED: Final = "Internal error from Core"
"""With this text grpcio ends a stream that was written to when it had just ended."""

CALL_SECONDS: Final = 5.0
RETRY_SECONDS: Final = 0.1
LOOK_SECONDS: Final = 0.02
"""How often it is checked whether a renewal is due."""

ENDED_SECONDS: Final = 30.0
"""After the longest time of a lease, all must end within so many seconds more."""

SHOW_SECONDS: Final = 10.0
"""How often the progress is printed."""

SHOWN: Final = 5
"""How many leases that ended early are shown."""


@define(slots=True, eq=False)
class HeldLease:
    """
    A lease, as its client sees it.  Times are those of the monotonic clock.

    @ivar sent: when the grant, or the last renewal that succeeded, was sent.
    @ivar answered: when the last request that may have renewed it had a response, or
        was lost.
    @ivar asked: when the last renewal was sent.
    @ivar is_kept: whether it is still renewed.
    """

    id: int
    ttl: int
    sent: float
    answered: float
    asked: float = 0.0
    is_kept: bool = True


@frozen(slots=True)
class End:
    """@ivar at: when the client was told that the lease had ended."""

    lease: HeldLease
    at: float

    @property
    def is_early(self) -> bool:
        """Whether it ended before its time."""
        return self.at < self.lease.sent + self.lease.ttl

    @property
    def late(self) -> float:
        """How many seconds after its time it ended."""
        return self.at - self.lease.answered - self.lease.ttl

    def __str__(self) -> str:
        lease = self.lease
        return (
            f"lease {lease.id} of {lease.ttl} s ended at {self.at:.3f},"
            f" {self.at - lease.sent:.3f} s after its last renewal was sent"
        )


def due(lease: HeldLease, leaderships: Sequence[Leadership]) -> float:
    """
    When a lease should have ended, by the rules of
    `kvdb.core.node.leases.lease_expiry`: a leader counts from the last renewal, or from
    its own start if that was later.
    """
    for one in leaderships:
        counted = max(lease.answered, one.up_since)
        at = max(one.since, counted + lease.ttl + GRACE_SECONDS + 2 * TICK)
        if at <= one.until:
            return at
    return float("inf")


def now() -> float:
    """The time, in seconds."""
    return time.monotonic()


@define(slots=True, eq=False)
class LeaseClient:
    """
    Holds `count` leases.

    @ivar held: the leases whose end was not seen.
    @ivar kept: how many of them are renewed, or are being created.
    @ivar renewed: the number of successful renewals.
    @ivar lost: the number of renewals without a response.
    """

    source: random.Random
    count: int
    ttls: Sequence[int]
    held: dict[int, HeldLease] = field(factory=dict)
    ends: list[End] = field(factory=list)
    kept: int = 0
    renewed: int = 0
    lost: int = 0
    _channels: list[Any] = field(factory=list)
    _due: list[tuple[float, int]] = field(factory=list)

    def start(self, tasks: asyncio.TaskGroup, nodes: Sequence[Node]) -> list[Any]:
        """Start its tasks."""
        self._channels = [
            grpc.aio.insecure_channel(node.address, CHANNEL_OPTIONS) for node in nodes
        ]
        work = [self._renew(channel) for channel in self._channels]
        work += [self._grant() for _ in range(GRANTERS)]
        return [tasks.create_task(one) for one in work]

    async def call(self, name: str, request: Any) -> Any:
        """Call a member, and others until one responds."""
        while True:
            channel = self.source.choice(self._channels)
            try:
                return await method(channel, name)(request, timeout=CALL_SECONDS)
            except grpc.RpcError as error:
                if result_of(error) is None:
                    raise
            await asyncio.sleep(RETRY_SECONDS)

    async def close(self) -> None:
        """Close all connections."""
        for channel in self._channels:
            await channel.close()

    def ended(self, lease_id: int, at: float) -> None:
        """A member has told that a lease has ended."""
        lease = self.held.pop(lease_id, None)
        if lease is not None:
            self.kept -= lease.is_kept
            self.ends.append(End(lease, at))

    # Grants.

    async def _grant(self) -> None:
        while True:
            if self.kept >= self.count:
                await asyncio.sleep(RETRY_SECONDS)
                continue
            self.kept += 1
            await self._create(self.source.choice(self.ttls))

    async def _create(self, ttl: int) -> None:
        """Create a lease with a key."""
        # The id is new for each attempt: one that was lost may have succeeded.
        channel = self.source.choice(self._channels)
        sent = now()
        try:
            granted = await method(channel, "etcdserverpb.Lease/LeaseGrant")(
                LeaseGrantRequest(TTL=ttl), timeout=CALL_SECONDS
            )
        except grpc.RpcError as error:
            if result_of(error) is None:
                raise
            self.kept -= 1
            await asyncio.sleep(RETRY_SECONDS)
            return
        lease = HeldLease(granted.ID, ttl, sent, now())
        self.held[lease.id] = lease
        self._plan(lease, sent + ttl / 2)
        put = PutRequest(key=b"lease/%d" % lease.id, lease=lease.id)
        try:
            await self.call("etcdserverpb.KV/Put", put)
        except grpc.RpcError as error:
            if error.details() != errors.lease_not_found().text:
                raise
            self.ended(lease.id, now())

    # Renewals.

    def _plan(self, lease: HeldLease, at: float) -> None:
        heappush(self._due, (at, lease.id))

    async def _renew(self, channel: Any) -> None:
        """Renew leases through one member."""
        while True:
            under_way: dict[int, HeldLease] = {}
            call = method(channel, "etcdserverpb.Lease/LeaseKeepAlive")(
                timeout=STREAM_SECONDS
            )
            sending = asyncio.create_task(self._send(call, under_way))
            try:
                async for response in call:
                    self._renewed(response, under_way)
            except grpc.RpcError as error:
                if result_of(error) is None and error.details() != WRITE_FAILED:
                    raise
            finally:
                sending.cancel()
                await asyncio.gather(sending, return_exceptions=True)
            self.lost += len(under_way)
            for lease in under_way.values():
                lease.answered = now()  # it may have been renewed
                self._plan(lease, lease.answered)
            await asyncio.sleep(RETRY_SECONDS)

    async def _send(self, call: Any, under_way: dict[int, HeldLease]) -> None:
        """Send renewals until the call ends, which `_renew` handles."""
        while True:
            lease = await self._next()
            under_way[lease.id] = lease
            lease.asked = now()
            await call.write(LeaseKeepAliveRequest(ID=lease.id))

    async def _next(self) -> HeldLease:
        """The next lease to renew, once it is due."""
        while True:
            while self._due and self._due[0][0] <= now():
                _, lease_id = heappop(self._due)
                lease = self.held.get(lease_id)
                if lease is None:
                    continue
                if self.count and self.source.random() >= ABANDONED:
                    return lease
                lease.is_kept = False
                self.kept -= 1
            await asyncio.sleep(LOOK_SECONDS)

    def _renewed(
        self, response: LeaseKeepAliveResponse, under_way: dict[int, HeldLease]
    ) -> None:
        lease = under_way.pop(response.ID)
        if not response.TTL:
            self.ended(lease.id, now())
            return
        self.renewed += 1
        lease.sent, lease.answered = lease.asked, now()
        self._plan(lease, lease.sent + lease.ttl / 2)


@define(slots=True, eq=False)
class LeaseRun:
    """
    See the head of this module.

    @ivar seconds: how long leaders are killed.
    @ivar pause: seconds between two kills.
    """

    cluster: Cluster
    seed: int
    seconds: float
    count: int = LEASES
    ttls: Sequence[int] = TTLS
    pause: float = KILL_SECONDS
    kills: int = 0

    def go(self) -> None:
        """
        Run everything.

        @raise Failed: or another `AssertionError`: a check failed.
        """
        self.cluster.start()
        leaders = LeaderWatch(self.cluster)
        leaders.start()
        try:
            client = asyncio.run(self._run())
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        finally:
            leaders.ended.set()
            leaders.join()
        self._judge(client, leaders)

    async def _run(self) -> LeaseClient:
        client = LeaseClient(random.Random(self.seed), self.count, self.ttls)
        loop = asyncio.get_running_loop()

        def told(event: Event) -> None:
            if event.type == Event.DELETE:
                lease_id = int(event.kv.key.removeprefix(b"lease/"))
                loop.call_soon_threadsafe(client.ended, lease_id, now())

        revision = self.cluster.members[0].status()["revision"]
        watcher = Watcher("watcher", self.seed, self.cluster, revision, told)
        watcher.start()
        try:
            async with asyncio.TaskGroup() as tasks:
                working = client.start(tasks, self.cluster.members)
                await self._fill(client)
                killing = tasks.create_task(self._kill_leaders(now() + self.seconds))
                while not killing.done():
                    await asyncio.wait([killing], timeout=SHOW_SECONDS)
                    self._show(client)
                client.count = 0  # from now on all are abandoned
                await self._end_all(client, watcher)
                for task in working:
                    task.cancel()
        finally:
            watcher.end()
            await client.close()
            watcher.join()
        return client

    def _show(self, client: LeaseClient) -> None:
        print(
            f"{client.kept} leases kept, {len(client.held) - client.kept} abandoned,"
            f" {len(client.ends)} ended, {client.renewed} renewals, {client.lost} lost,"
            f" {self.kills} kills",
            flush=True,
        )

    async def _fill(self, client: LeaseClient) -> None:
        """Wait until there are `count` leases."""
        began = now()
        while client.kept < self.count:
            if now() > began + FILL_SECONDS:
                raise Failed(f"only {client.kept} leases in {FILL_SECONDS:g} s")
            await asyncio.sleep(RETRY_SECONDS)
        print(f"{client.kept} leases after {now() - began:.0f} s", flush=True)

    async def _kill_leaders(self, until: float) -> None:
        while now() + self.pause < until:
            await asyncio.sleep(self.pause)
            leader = await asyncio.to_thread(self._kill_leader)
            # In this thread: a node is killed when the thread that started it ends.
            leader.start()
        await asyncio.sleep(until - now())

    def _kill_leader(self) -> Node:
        leader = self.cluster.leader()
        assert isinstance(leader, Node), "all members are"
        leader.signal(signal.SIGKILL)
        status = leader.wait()
        if status != -signal.SIGKILL:
            raise Failed(f"node {leader.number} ended by itself, status {status}")
        self.kills += 1
        return leader

    async def _end_all(self, client: LeaseClient, watcher: Watcher) -> None:
        """Wait until all leases have ended."""
        until = now() + max(self.ttls) + ENDED_SECONDS
        while True:
            answer = await client.call(
                "etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest()
            )
            if watcher.failure is not None:
                raise Failed(f"the watcher: {watcher.failure}")
            if not answer.leases and not client.held:
                return
            if now() > until:
                raise Failed(
                    f"{len(answer.leases)} leases are left, and of {len(client.held)}"
                    " the end was not seen"
                )
            await asyncio.sleep(1)

    # The results.

    def _judge(self, client: LeaseClient, leaders: LeaderWatch) -> None:
        ends = client.ends
        leaderships = [one for _, one in sorted(leaders.leaders.items())]
        kept = sum(end.lease.is_kept for end in ends)
        bound = GRACE_SECONDS + 2 * TICK
        print(f"\nseed {self.seed}, {self.seconds:g} s, {self.count} leases at a time")
        print(f"  {self.kills} leaders killed, {len(leaderships)} terms with a leader")
        print(f"  {client.renewed} renewals, {client.lost} without a response")
        print(f"  {len(ends)} leases ended, {kept} of them as no renewal came in time")
        print("  seconds after their time:")
        _row("all", [end.late for end in ends])
        steady = [
            end.late
            for end in ends
            if any(
                one.up_since < end.lease.answered
                and one.since < end.lease.answered + end.lease.ttl
                and one.until > end.at
                for one in leaderships
            )
        ]
        _row(f"with a leader up since the renewal (bound: {bound:g})", steady)
        beyond = [max(0.0, end.at - due(end.lease, leaderships)) for end in ends]
        _row("beyond the bound, which a restarted leader counts from its start", beyond)
        problems = [str(end) for end in ends if end.is_early]
        if problems:
            problems[SHOWN:] = [f"{len(problems)} leases ended early"]
            problems += [str(one) for one in leaderships]
        if leaders.failure:
            problems.append(leaders.failure)
        if not self.kills or not ends:
            problems.append("no leader was killed, or no lease ended")
        problems += tracebacks(self.cluster)
        for node in self.cluster.members:
            if not node.alive:
                problems.append(f"node {node.number} ended by itself")
        if problems:
            raise Failed("\n".join(problems))


def _row(title: str, seconds: list[float]) -> None:
    """Print the distribution of some times."""
    if seconds:
        seconds.sort()
        p50, p99 = (seconds[len(seconds) * part // 100] for part in (50, 99))
        shown = f"p50 {p50:.2f}, p99 {p99:.2f}, max {seconds[-1]:.2f}"
        print(f"    {title}: {shown} ({len(seconds)} leases)")


def main(arguments: list[str]) -> int:
    """Run, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.leases")
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--leases", type=int, default=LEASES)
    options = parser.parse_args(arguments)
    directory = Path(tempfile.mkdtemp(prefix="kvdb-leases-"))
    cluster = Cluster(directory)
    run = LeaseRun(cluster, options.seed, options.minutes * 60, options.leases)
    try:
        cluster.prepare(3)
        run.go()
    except AssertionError as error:
        print(f"\nFAILED, seed {options.seed}: {error}\nlogs: {directory}")
        return 1
    except KeyboardInterrupt:
        print("\ninterrupted: nothing was proven")
        return 130
    finally:
        cluster.end()
    shutil.rmtree(directory)
    print("all of it holds")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
