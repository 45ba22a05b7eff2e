"""
What the programs do under time limits, and what must hold afterwards.

The three programs play each scenario at the same time, and so compete for its locks and
jobs.  A fourth program, the operator, prepares and checks with a healthy cluster.
"""

import asyncio
import io
from contextlib import suppress

from kvdb.client import Compacted, Conflict, NotFound, Refused, txn
from tests.client.waits.programs import END, GAVE_UP
from tests.client.waits.world import EPOCH

TTL = 5
PATIENT = 15
"""A time limit that a healthy cluster always meets."""

NO_ERROR = (None, None, None)
"""The arguments with which a block ends normally."""


class Scenario:
    """One part of a run, by default under random faults."""

    def __init__(self, world, operator):
        self.world = world
        self.operator = operator

    async def ask(self, name, *args, **kwargs):
        """Make a call as the operator."""
        client = self.operator.client
        return await self.operator.until(client, name, *args, limit=PATIENT, **kwargs)

    async def prepare(self):
        """Run before the programs."""

    async def disturb(self):
        """Run beside the programs, until they are done."""
        await self.world.random_faults()

    async def play(self, program):
        """Run once for each program."""
        raise NotImplementedError

    async def check(self):
        """Run after the programs, with a healthy cluster."""


class Requests(Scenario):
    """Each call that makes a request or two gets a response in the end."""

    async def play(self, program):
        client, key = program.client, f"/requests/{program.name}"
        lease = await program.until(client, "create_lease", 600)
        for name, *args in [
            ("put", key, "1"),
            ("get", key),
            ("count", key),
            ("usage", "/requests/"),
            ("txn", [], [txn.Put(key, "2")]),
            ("txn_json", {}),
            ("delete_prefix", key),
            ("renew_lease", lease),
            ("renew_within", lease, 1),
            ("lease", lease),
            ("owner", "/lock"),
            ("members",),
            ("transfer_leadership", 1),
            ("status",),
            ("top",),
            ("health",),
            ("snapshot", io.BytesIO()),
        ]:
            await program.until(client, name, *args)
        # A cancelled attempt may have been applied, and the membership must not change.
        for refusal, name, *args in [
            (Conflict, "compare_and_set", key, "3", 0),
            (NotFound, "delete", key),
            (NotFound, "end_lease", lease),
            (Compacted, "compact", 1),
            (Compacted, "revision_at", EPOCH + self.world.now),
            (NotFound, "call_etcd", "maintenance/status", {}),
            (Refused, "add_member", 1, "http://member1.test:12379"),
            (NotFound, "update_member", 9, "http://member9.test:12379"),
            (NotFound, "remove_member", 9),
            (NotFound, "promote_member", 9),
        ]:
            with suppress(refusal):
                await program.until(client, name, *args)


class Listings(Scenario):
    """A listing yields every item once, however many of its waits are cancelled."""

    keys = tuple(b"/listed/%d" % number for number in range(4))

    async def prepare(self):
        self.lease = await self.ask("create_lease", 1000)
        for key in (*self.keys, self.keys[0]):
            await self.ask("put", key, "", lease=self.lease)

    async def play(self, program):
        client = program.client
        entries = await program.items(client, "list", "/listed/")
        pages = await program.items(client, "pages", "/listed/", page_keys=2)
        changes = await program.items(client, "history", self.keys[0], page_changes=1)
        leases = await program.items(client, "leases")
        for keys in (
            [entry.key for entry in entries],
            [entry.key for page in pages for entry in page.entries],
            await program.items(client, "lease_keys", self.lease),
        ):
            self.world.expect(tuple(keys) == self.keys, f"{program.name} listed {keys}")
        self.world.expect(
            len(changes) == 2 and self.lease in [lease.id for lease in leases],
            f"{program.name} listed {len(changes)} changes and {len(leases)} leases",
        )


class Events(Scenario):
    """A watch delivers every event once and in order, and a mapping catches up."""

    keys = tuple(b"/events/%02d" % number for number in range(60))

    async def prepare(self):
        self.since = await self.ask("put", "/before-events", "")

    async def disturb(self):
        await asyncio.gather(super().disturb(), self.write())

    async def write(self):
        for pair in zip(self.keys[::2], self.keys[1::2], strict=True):
            absent = txn.Compare(pair[0], revision=0)
            await self.ask("txn", [absent], [txn.Put(key, "") for key in pair])
            await asyncio.sleep(self.world.random.uniform(0, 0.2))

    async def play(self, program):
        mapping = program.client.watched_mapping("/events/")
        await program.until(mapping, "start")
        watch = program.client.watch("/events/", since=self.since)
        await program.until(watch, "__aenter__")
        revisions, seen = watch.by_revision(), []
        ways = [
            (watch, "__anext__"),
            (watch, "next_revision"),
            (revisions, "__anext__"),
        ]
        if hasattr(watch, "get"):
            ways.append((watch, "get"))
        program.covered.add("Watch.by_revision")
        deadline = self.world.now + 300
        while self.keys[-1] not in seen and self.world.now < deadline:
            ways.append(ways.pop(0))
            limit = program.random.choice([0.01, 0.03, 0.1, 0.25])
            got = await program.call(*ways[0], limit=limit)
            if got is END:
                self.world.report(f"{program.name}: an open watch's iteration ended")
                del ways[0]
            elif got is not GAVE_UP:
                seen += [got.key] if hasattr(got, "key") else [one.key for one in got]
        self.world.expect(
            tuple(seen) == self.keys,
            f"{program.name} watch delivered {len(seen)} of {len(self.keys)} events",
        )
        await program.call(watch, "__aexit__", *NO_ERROR)
        while len(mapping) < len(self.keys) and self.world.now < deadline:
            await program.sleep(0.5)
        self.world.expect(len(mapping) == len(self.keys), "a mapping stayed behind")
        await program.call(mapping, "close")


class Locks(Scenario):
    """No lock, election or semaphore has more holders than places."""

    async def play(self, program):
        client = program.client
        for name, places, make in [
            ("/lock", 1, lambda: client.lock("/lock", ttl=TTL)),
            ("/lock", 1, lambda: client.elect("/lock", "", ttl=TTL)),
            ("/semaphore", 2, lambda: client.semaphore("/semaphore", 2, ttl=TTL)),
        ]:
            for take, *give in [("acquire", "release"), ("__aenter__", "__aexit__")]:
                lock = make()
                await program.until(lock, take)
                self.world.holds(name, places, lock)
                await program.call(lock, "proclaim", "")
                await program.sleep(program.random.choice([0, 0.5, 2, TTL + 1]))
                await program.call(
                    lock, *give, *(() if take == "acquire" else NO_ERROR)
                )
                self.world.expect(not lock.is_held, "a released lock is held")
        function = program.leader_function(
            lambda leadership: self.world.holds("/lock", 1, leadership), 0.5
        )
        await program.until(client, "lead", "/lock", function, ttl=TTL)


class Jobs(Scenario):
    """Every job is done, and only one worker at a time has it."""

    async def prepare(self):
        self.added, self.done = set(), set()

    async def play(self, program):
        queue = program.client.queue("/queue", ttl=TTL)
        takes = ["claim", "__anext__", *["next_job"] * hasattr(queue, "next_job")]
        for number, finish in enumerate(["ack", "release", "__aexit__", "ack"]):
            self.added.add(await program.until(queue, "put", "work"))
            job = await program.until(queue, takes[number % len(takes)])
            self.world.holds(f"job {job.id}", 1, job)
            await program.call(job, "__aenter__")
            await program.sleep(program.random.choice([0, 0.5, 2]))
            if finish != "release":
                self.done.add(job.id)
            await program.call(job, finish, *(NO_ERROR if "exit" in finish else ()))
        await program.call(queue, "count")
        # These waits find no job, so that faults meet them while they are idle.
        for _ in range(4):
            await program.call(program.client.queue("/empty", ttl=TTL), "claim")

    async def check(self):
        operator, deadline = self.operator, self.world.now + 60
        queue = operator.client.queue("/queue", ttl=TTL)
        while left := await operator.until(queue, "count", limit=PATIENT):
            if self.world.now > deadline:
                self.world.report(f"no worker gets {left} jobs")
                break
            job = await operator.call(queue, "claim", limit=3)
            if job is not None and job is not GAVE_UP:
                self.done.add(job.id)
                await operator.until(job, "ack", limit=PATIENT)
        self.world.expect(self.added <= self.done, "a job was lost")


class Counting(Scenario):
    """A counter has every confirmed addition, and none twice."""

    async def prepare(self):
        self.confirmed = self.attempted = 0

    async def play(self, program):
        counter = program.client.counter("/counter")
        for _ in range(5):
            self.attempted += 1
            if await program.call(counter, "add") is not GAVE_UP:
                self.confirmed += 1
        await program.until(counter, "get")

    async def check(self):
        counter = self.operator.client.counter("/counter")
        value = await self.operator.until(counter, "get", limit=PATIENT)
        self.world.expect(
            self.confirmed <= value <= self.attempted, f"the counter is at {value}"
        )


class Blocks(Scenario):
    """Whatever is opened and closed can be opened again after a cancelled attempt."""

    async def play(self, program):
        client, key = program.client, f"/registered/{program.name}"
        lease = client.kept_lease(TTL)
        await program.until(lease, "__aenter__")
        if hasattr(lease, "when_lost"):
            await program.call(lease, "when_lost")
        await program.call(lease, "__aexit__", *NO_ERROR)
        for block in (
            client.keep_alive(await program.until(client, "create_lease", 600)),
            client.registration(key, "", ttl=TTL),
            client.watched_mapping("/registered/"),
            program.new_client(),
        ):
            await program.until(block, "__aenter__")
            await program.call(block, "__aexit__", *NO_ERROR)
        registration = client.registration(key, "", ttl=TTL)
        await program.until(registration, "start")
        await program.call(registration, "close")
        await program.call(client.watch("/registered/"), "close")
        busy = program.new_client()
        await program.until(busy.registration(key, "", ttl=TTL), "start")
        await program.call(busy, "close")


class PolledWatch(Scenario):
    """A watch that is only ever polled briefly reconnects after all members restart."""

    async def prepare(self):
        self.since = await self.ask("put", "/polled", "before")

    async def disturb(self):
        await asyncio.sleep(1)
        for member in self.world.members:
            member.stop()
        await asyncio.sleep(self.world.random.uniform(2, 8))
        self.world.heal()
        await self.ask("put", "/polled", "after")

    async def play(self, program):
        watch = program.client.watch("/polled", since=self.since)
        await program.until(watch, "__aenter__", limit=PATIENT)
        try:
            limit = program.random.uniform(0.05, 0.25)
            await program.until(watch, "next_revision", limit=limit, within=30)
        finally:
            await program.call(watch, "close")


class HungMember(Scenario):
    """A caller that is never patient gets away from a member that hangs."""

    async def disturb(self):
        self.world.members[0].freeze()

    async def play(self, program):
        for make, name, args, undo in [
            (lambda client: client, "count", ["/hung"], None),
            (lambda client: client, "put", ["/hung", ""], None),
            (lambda client: client.watch("/hung"), "__aenter__", [], "close"),
            (
                lambda client: client.lock(f"/{program.name}", ttl=TTL),
                "acquire",
                [],
                "release",
            ),
        ]:
            client = program.new_client(spread=False)  # begins with the hung member
            target, limit = make(client), program.random.uniform(0.3, 2)
            await program.until(target, name, *args, limit=limit, within=15)
            if undo:
                await program.call(target, undo)
            await program.call(client, "close")


class OutageWhileWaiting(Scenario):
    """A wait for a lock or a job ends near its limit if all members hang meanwhile."""

    async def prepare(self):
        self.lock = self.operator.client.lock("/taken", ttl=600)
        await self.operator.until(self.lock, "acquire", limit=PATIENT)

    async def disturb(self):
        while True:
            await asyncio.sleep(1)
            for member in self.world.members:
                member.freeze()
            await asyncio.sleep(19)
            self.world.heal()

    async def play(self, program):
        client, begun = program.client, self.world.now
        for number, (target, name) in enumerate(
            [
                (client.lock("/taken", ttl=60), "acquire"),
                (client.lock("/taken", ttl=60), "__aenter__"),
                (client.queue("/empty", ttl=60), "claim"),
            ]
        ):
            await program.sleep(max(begun + 20 * number + 0.2 - self.world.now, 0))
            got = await program.call(target, name, limit=program.random.uniform(1, 3))
            self.world.expect(got in (GAVE_UP, False, None), f"{name} returned {got}")

    async def check(self):
        await self.operator.until(self.lock, "release", limit=PATIENT)


class ClockSetBack(Scenario):
    """A holder that is cut off gives up its lock, although its clock is set back."""

    async def prepare(self):
        self.client = self.operator.new_client([self.world.members[2].url])
        self.lock = self.client.lock("/cut-off", ttl=TTL)
        await self.operator.until(self.lock, "acquire", limit=PATIENT)
        self.world.holds("/cut-off", 1, self.lock)

    async def disturb(self):
        self.world.members[2].freeze()
        self.world.step = -3600

    async def play(self, program):
        lock = program.client.lock("/cut-off", ttl=TTL)
        await program.until(lock, "acquire")
        self.world.holds("/cut-off", 1, lock)
        await program.sleep(0.1)
        await program.call(lock, "release")

    async def check(self):
        await self.operator.call(self.lock, "release")
        await self.operator.call(self.client, "close")


class NothingLeft(Scenario):
    """No cancelled wait has left a lease that its client goes on renewing."""

    async def disturb(self):
        pass

    async def play(self, program):
        await program.sleep(90)

    async def check(self):
        operator = self.operator
        for lease in await operator.items(operator.client, "leases"):
            if lease.ttl < 600:
                keys = await operator.items(operator.client, "lease_keys", lease.id)
                self.world.report(f"a lease is still renewed, with the keys {keys}")


SCENARIOS = (
    Requests,
    Listings,
    Events,
    Locks,
    Jobs,
    Counting,
    Blocks,
    PolledWatch,
    HungMember,
    OutageWhileWaiting,
    ClockSetBack,
)
