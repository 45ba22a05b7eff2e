"""
A client that uses every method of etcd's API, over gRPC and as JSON, on any reactor.

Each operation is a short story, which uses names that were never used before and leaves
the live data as large as it was::

    etcd = EtcdOperations()
    await Workload(reactor, endpoints, etcd.operations(), seed=1).run(100)
    etcd.close()

Rules:

* An operation raises only if the cluster has failed it; errors that it provokes are
  caught.
* What an operation forgets or cannot remove ends with a lease or with a connection.
* The operations in `ORDINARY` disturb no other client.  The others may fail the
  requests of other clients, and so run alone.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final
from urllib.parse import urlsplit

from attrs import define, evolve, field
from twisted.internet.task import deferLater

from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import AlarmRequest, AlarmType
from tests.year.etcd_calls import (
    BY_SHORT_NAME,
    JSON_PATHS,
    Call,
    CallFailed,
    Channel,
    GrpcChannel,
    JsonChannel,
)
from tests.year.workload import Lane, Operation

KEYS: Final = 8
"""The number of keys that a client rewrites."""

LEASE_SECONDS: Final = 15
"""The time to live of the leases, which outlasts an operation on a busy machine."""

PASSWORD: Final = "made-up"


@define(eq=False)
class EtcdWork:
    """
    One client of etcd's API.  Its operations run one after another.

    @ivar members: the IPv4 address and the client port of each member.
    @ivar prefix: begins the client's keys and names; no other client may use it.
    @ivar used: the calls so far, as `grpc NAME` or `json NAME`.
    @ivar kept_revisions: how many of the latest revisions a compaction keeps.
    """

    reactor: Any
    members: Sequence[tuple[str, int]]
    random: Random
    prefix: bytes
    used: set[str] = field(factory=set)
    kept_revisions: int = 50
    _channels: dict[tuple[type, int], Channel] = field(factory=dict)
    _member: int = 0
    _prefers_json: bool = False
    _authorization: str = ""
    _names: int = 0

    async def run(self, story: Story, as_json: bool) -> None:
        """Run `story` on a random member, over gRPC or as far as possible as JSON."""
        self._member = self.random.randrange(len(self.members))
        self._prefers_json = as_json
        await story(self)

    def disconnect(self) -> None:
        """Drop all connections."""
        for channel in self._channels.values():
            channel.disconnect()

    # Calls.

    async def _sleep(self, seconds: float) -> None:
        await deferLater(self.reactor, seconds)

    async def _open(self, name: str, /, **fields: Any) -> Call:
        method = BY_SHORT_NAME[name]
        as_json = method.name in JSON_PATHS and (
            self._prefers_json or name == "Auth/RotateKey"
        )
        kind = JsonChannel if as_json else GrpcChannel
        channel = self._channels.setdefault(
            (kind, self._member), kind(self.reactor, *self.members[self._member])
        )
        self.used.add(f"{'json' if as_json else 'grpc'} {method.name}")
        return await channel.open(method, method.request(**fields), self._authorization)

    @asynccontextmanager
    async def _stream(self, name: str, /, **fields: Any) -> AsyncIterator[Call]:
        call = await self._open(name, **fields)
        try:
            yield call
        finally:
            call.cancel()

    async def _call(self, name: str, /, **fields: Any) -> Any:
        """Make a call, read it to its end, and return its last response."""
        async with self._stream(name, **fields) as call:
            last = None
            while (response := await call.receive()) is not None:
                last = response
            return last

    async def _try(self, name: str, codes: Sequence[Code], /, **fields: Any) -> Any:
        """Make a call that may fail with one of `codes`, and then return None."""
        try:
            return await self._call(name, **fields)
        except CallFailed as error:
            if error.code not in codes:
                raise
            return None

    def _key(self) -> bytes:
        return b"%skeys/%d" % (self.prefix, self.random.randrange(KEYS))

    def _all_keys(self) -> dict[str, bytes]:
        return {"key": self.prefix + b"keys/", "range_end": self.prefix + b"keys0"}

    def _new_name(self) -> bytes:
        self._names += 1
        return b"%s%08d/name" % (self.prefix, self._names)

    def _new_account(self) -> str:
        return self._new_name().decode().replace("/", "-").strip("-")

    async def _put(self, key: bytes, **fields: Any) -> int:
        value = self.random.randbytes(40)
        response = await self._call("KV/Put", key=key, value=value, **fields)
        return int(response.header.revision)

    async def _grant(self) -> int:
        return int((await self._call("Lease/LeaseGrant", TTL=LEASE_SECONDS)).ID)

    # Ordinary operations.

    async def read_and_write(self) -> None:
        """Rewrite a key, and read the keys in several ways."""
        revision = await self._put(self._key(), prev_kv=True)
        keys = self._all_keys()
        await self._call("KV/Range", key=self._key(), serializable=True)
        await self._call("KV/Range", **keys, limit=3, sort_order=2, sort_target=3)
        await self._call("KV/Range", **keys, count_only=True)
        await self._try("KV/Range", [Code.OUT_OF_RANGE], **keys, revision=revision)
        await self._call("KV/RangeStream", **keys)

    async def transact(self) -> None:
        """Create a key in a transaction, and delete it."""
        key = self._new_name()
        put = {"request_put": {"key": key, "lease": await self._grant()}}
        read = {"request_range": self._all_keys()}
        absent = {"key": key, "target": "CREATE", "create_revision": 0}
        for _ in range(2):
            nested = {"request_txn": {"success": [read]}}
            await self._call(
                "KV/Txn", compare=[absent], success=[put, read], failure=[nested]
            )
        await self._call("KV/DeleteRange", key=key, range_end=key + b"0", prev_kv=True)

    async def use_lease(self) -> None:
        """Renew and inspect a lease, and then revoke or forget it."""
        lease = await self._grant()
        await self._put(self._new_name(), lease=lease)
        async with self._stream("Lease/LeaseKeepAlive", ID=lease) as renewals:
            await renewals.receive()
        await self._call("Lease/LeaseTimeToLive", ID=lease, keys=True)
        await self._call("Lease/LeaseLeases")
        if self.random.random() < 0.5:
            await self._call("Lease/LeaseRevoke", ID=lease)

    async def watch(self) -> None:
        """Watch a new key until it changes, and over gRPC cancel the watch."""
        key = self._new_name()
        create = {"key": key, "prev_kv": True, "progress_notify": True}
        async with self._stream("Watch/Watch", create_request=create) as call:
            watch_id = (await call.receive()).watch_id
            await self._put(key, lease=await self._grant())
            while not (await call.receive()).events:
                pass
            if call.send is not None:
                call.send(call.method.request(progress_request={}))
                call.send(call.method.request(cancel_request={"watch_id": watch_id}))
                while not (await call.receive()).canceled:
                    pass

    async def watch_the_past(self) -> None:
        """Watch from a revision that may be compacted."""
        revision = await self._put(self._key())
        start = max(1, revision - self.random.choice((0, 20, revision)))
        create = {**self._all_keys(), "start_revision": start}
        async with self._stream("Watch/Watch", create_request=create) as call:
            while not ((response := await call.receive()).events or response.canceled):
                pass

    async def lock(self) -> None:
        """Hold a lock, for which a second owner waits and gives up."""
        name, first, second = self._new_name(), await self._grant(), await self._grant()
        held = await self._call("Lock/Lock", name=name, lease=first)
        async with self._stream("Lock/Lock", name=name, lease=second):
            await self._sleep(0.02)
        await self._call("Lock/Unlock", key=held.key)

    async def elect(self) -> None:
        """Win an election, and observe it."""
        name, lease = self._new_name(), await self._grant()
        won = await self._call("Election/Campaign", name=name, lease=lease, value=b"a")
        async with self._stream("Election/Observe", name=name) as observed:
            await observed.receive()
            await self._call("Election/Proclaim", leader=won.leader, value=b"b")
            await self._call("Election/Leader", name=name)
        await self._call("Election/Resign", leader=won.leader)

    async def inspect(self) -> None:
        """Ask what monitoring asks."""
        await self._call("Cluster/MemberList", linearizable=True)
        await self._call("Maintenance/Status")
        await self._call("Maintenance/Alarm")
        await self._call("Auth/AuthStatus")
        await self._call("Health/Check")
        async with self._stream("Health/Watch") as health:
            await health.receive()

    async def make_mistakes(self) -> None:
        """Send requests that are refused."""
        number, name = self.random.getrandbits(62) + 1, self._new_name()
        missing, invalid = [Code.NOT_FOUND], [Code.INVALID_ARGUMENT]
        await self._try("KV/Put", missing, key=name, lease=number)
        await self._try("KV/Put", invalid, key=b"")
        await self._try("KV/Range", [Code.OUT_OF_RANGE], key=name, revision=number)
        await self._try("Lease/LeaseRevoke", missing, ID=number)
        await self._try("Health/Check", missing, service=name.decode())
        await self._try("Election/Leader", [Code.UNKNOWN], name=name)
        async with self._stream("Lease/LeaseKeepAlive", ID=number) as renewals:
            await renewals.receive()

    async def vanish(self) -> None:
        """Disconnect while a watch, a read, a write and a wait for a lock are open."""
        name, first, second = self._new_name(), await self._grant(), await self._grant()
        await self._call("Lock/Lock", name=name, lease=first)
        # The client's own connections stay, so that what piles up on them shows.
        other = evolve(self, channels={})
        try:
            await other._open("Lock/Lock", name=name, lease=second)
            await other._open("Watch/Watch", create_request={"key": name})
            await other._open("Election/Observe", name=self._new_name())
            await other._open("KV/RangeStream", **self._all_keys())
            await other._open("KV/Put", key=self._key(), value=bytes(40))
            await self._sleep(self.random.choice((0.001, 0.004, 0.05)))
        finally:
            other.disconnect()

    async def maintain(self) -> None:
        """Compact, hash, defragment, and download a snapshot whole and in part."""
        revision = await self._put(self._key())
        old = max(1, revision - self.kept_revisions)
        await self._try("KV/Compact", [Code.OUT_OF_RANGE], revision=old, physical=True)
        await self._call("Maintenance/Hash")
        await self._call("Maintenance/HashKV")
        await self._call("Maintenance/Defragment")
        await self._call("Maintenance/Snapshot")
        async with self._stream("Maintenance/Snapshot") as snapshot:
            await snapshot.receive()
        await self._try("Maintenance/Downgrade", [Code.UNIMPLEMENTED], version="3.4")

    # Disruptive operations.

    async def raise_alarm(self) -> None:
        """Activate an alarm for a made-up member, and deactivate it."""
        alarm = {"memberID": self.random.getrandbits(62), "alarm": AlarmType.NOSPACE}
        try:
            await self._call("Maintenance/Alarm", action=AlarmRequest.ACTIVATE, **alarm)
        finally:
            action = AlarmRequest.DEACTIVATE
            await self._call("Maintenance/Alarm", action=action, **alarm)

    async def move_leader(self) -> None:
        """Ask each member in turn to hand leadership to a random voter."""
        members = (await self._call("Cluster/MemberList")).members
        target = self.random.choice([one.ID for one in members if not one.isLearner])
        for self._member in range(len(self.members)):  # noqa: B020
            refused = [Code.FAILED_PRECONDITION]
            if await self._try("Maintenance/MoveLeader", refused, targetID=target):
                break

    async def change_members(self) -> None:
        """Add a member that never starts, change its URL, and remove it."""
        # Port 1 of a member's own machine refuses the connections of the others.
        url = f"http://{self.members[0][0]}:1"
        added = (await self._call("Cluster/MemberAdd", peerURLs=[url])).member.ID
        try:
            await self._call("Cluster/MemberUpdate", ID=added, peerURLs=[url])
            refused = [Code.FAILED_PRECONDITION]
            await self._try("Cluster/MemberPromote", refused, ID=added)
        finally:
            await self._call("Cluster/MemberRemove", ID=added)

    async def change_accounts(self) -> None:
        """Enable accounts, let a new user log in and write, and undo all of that."""
        user, keys = self._new_account(), self._all_keys()
        for name in ("root", user):
            await self._call("Auth/UserAdd", name=name, password=PASSWORD)
            await self._call("Auth/RoleAdd", name=name)
            await self._call("Auth/UserGrantRole", user=name, role=name)
        permission = {"permType": "READWRITE", **keys}
        await self._call("Auth/RoleGrantPermission", name=user, perm=permission)
        await self._call("Auth/UserChangePassword", name=user, password=PASSWORD)
        await self._call("Auth/UserGet", name=user)
        await self._call("Auth/RoleGet", role=user)
        await self._call("Auth/UserList")
        await self._call("Auth/RoleList")
        await self._call("Auth/AuthEnable")
        try:
            await self._log_in(user)
            await self._put(self._key())
            await self._try("KV/Put", [Code.PERMISSION_DENIED], key=self._new_name())
            wrong = {"name": self._new_account(), "password": "wrong"}
            refused = [Code.INVALID_ARGUMENT, Code.RESOURCE_EXHAUSTED]
            await self._try("Auth/Authenticate", refused, **wrong)
            await self._log_in("root")
            await self._call("Auth/RotateKey")
        finally:
            await self._log_in("root")
            await self._call("Auth/AuthDisable")
            self._authorization = ""
        await self._call("Auth/RoleRevokePermission", role=user, **keys)
        await self._call("Auth/UserRevokeRole", name=user, role=user)
        for name in ("root", user):
            await self._call("Auth/UserDelete", name=name)
            await self._call("Auth/RoleDelete", role=name)

    async def _log_in(self, name: str) -> None:
        response = await self._call("Auth/Authenticate", name=name, password=PASSWORD)
        self._authorization = response.token


Story = Callable[[EtcdWork], Awaitable[None]]

ORDINARY: Final[Sequence[Story]] = (
    EtcdWork.read_and_write,
    EtcdWork.transact,
    EtcdWork.use_lease,
    EtcdWork.watch,
    EtcdWork.watch_the_past,
    EtcdWork.lock,
    EtcdWork.elect,
    EtcdWork.inspect,
    EtcdWork.make_mistakes,
    EtcdWork.vanish,
)
"""The operations that any number of clients may run at the same time."""

DISRUPTIVE: Final[Sequence[Story]] = (
    EtcdWork.raise_alarm,
    EtcdWork.move_leader,
    EtcdWork.change_members,
    EtcdWork.change_accounts,
)
"""The operations of an operator, which may fail the requests of other clients."""


class EtcdOperations:
    """
    The operations of `EtcdWork` for a `Workload`, each of whose lanes gets a client.

    @ivar used: the calls of all clients so far, as `grpc NAME` or `json NAME`.
    """

    def __init__(self, kept_revisions: int = 50) -> None:
        self._kept_revisions = kept_revisions
        self.used: set[str] = set()
        self._clients: dict[Lane, EtcdWork] = {}

    def operations(self, *, disruptive: bool = True) -> list[Operation]:
        """List each operation once for gRPC and once for JSON."""
        traits: dict[Story, dict[str, Any]] = {one: {} for one in ORDINARY}
        # It runs alone because its compaction may end the watches of others, and
        # because a member sends only two backups at a time.
        for one in (EtcdWork.maintain, *(DISRUPTIVE if disruptive else ())):
            traits[one] = {"is_rare": True, "runs_alone": True}
        return [
            Operation(self._in_lane(story, as_json), **traits[story])
            for story in traits
            for as_json in (False, True)
        ]

    def close(self) -> None:
        """Drop the connections of all clients."""
        for client in self._clients.values():
            client.disconnect()

    def _in_lane(
        self, story: Story, as_json: bool
    ) -> Callable[[Lane], Awaitable[None]]:
        async def run(lane: Lane) -> None:
            if lane not in self._clients:
                urls = map(urlsplit, lane.workload.endpoints)
                members = [(url.hostname or "", url.port or 80) for url in urls]
                prefix = f"{lane.prefix}etcd/".encode()
                client = EtcdWork(lane.reactor, members, lane.random, prefix, self.used)
                client.kept_revisions = self._kept_revisions
                self._clients[lane] = client
            await self._clients[lane].run(story, as_json)

        run.__name__ = f"{'json' if as_json else 'grpc'}_{story.__name__}"
        return run
