"""
`etcdserverpb.Maintenance`: status, alarms, checksums, snapshots and leadership.

Responses of `Defragment` and `MoveLeader` have no header, as in etcd.
`Downgrade` is not supported.

Rule: a method that reads only this member needs no majority.  Like a stale read, it is
checked against the permissions that this member has applied so far.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Final

from attrs import define
from twisted.logger import Logger

from kvdb.api.etcd import errors
from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.calls import Caller, Responses, Services
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import (
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DefragmentRequest,
    DefragmentResponse,
    HashKVRequest,
    HashKVResponse,
    HashRequest,
    HashResponse,
    MoveLeaderRequest,
    MoveLeaderResponse,
    SnapshotRequest,
    SnapshotResponse,
    StatusRequest,
    StatusResponse,
)
from kvdb.api.etcd.paced import Messages, PacedCall
from kvdb.api.etcd.services.kv import check_outcome
from kvdb.api.etcd.version import VERSION, cluster_version
from kvdb.api.queries.checksum import checksum
from kvdb.common.tasks import wait_for
from kvdb.core.access.rights import ADMIN, ANY_ROLE
from kvdb.core.database import PLAIN_DOWNLOAD
from kvdb.core.health import EFFECTS, Condition
from kvdb.core.store.commands import OutcomeStatus, SetAlarm

log = Logger(namespace="kvdb.etcd")

NEVER_COMPACTED: Final = -1
"""The `compact_revision` that `HashKV` reports before the first compaction."""

_ETCD_ALARMS: Final = (Condition.NO_SPACE, Condition.DISK_FULL, Condition.STORE_DAMAGED)
"""
The health conditions of a member that clients of etcd see as the alarms NOSPACE and
CORRUPT.
"""


@define(slots=True, eq=False)
class Maintenance:
    """
    etcd's service `Maintenance`: status, alarms, checksums, backups and leadership.

    @ivar version: the release of etcd that `Status` reports.
    """

    backend: Backend
    version: str = VERSION

    def services(self) -> Services:
        """Return the handlers of the service `Maintenance`, by the full method name."""
        prefix = "etcdserverpb.Maintenance/"
        return {
            prefix + "Alarm": self.alarm,
            prefix + "Status": self.status,
            prefix + "Defragment": self.defragment,
            prefix + "Hash": self.hash,
            prefix + "HashKV": self.hash_kv,
            prefix + "Snapshot": self.snapshot,
            prefix + "MoveLeader": self.move_leader,
        }

    async def status(self, request: StatusRequest, caller: Caller) -> StatusResponse:
        """Serve `Status`: report this member's version, size, Raft state and faults."""
        await self.backend.check_here(caller, [ANY_ROLE])
        status = self.backend.database.status()
        faults = [] if status.leader else ["etcdserver: no leader"]
        health = self.backend.database.health
        # Conditions for which etcd has no alarm are reported in kvdb's own words.
        faults += [
            f"kvdb: {text}"
            for condition, text in health.conditions.items()
            if condition not in _ETCD_ALARMS and EFFECTS[condition].is_alarm
        ]
        for alarm in self._alarms():
            name = AlarmType(alarm.alarm).name
            # etcd prints the alarm in protobuf's text format, with this trailing space.
            faults.append(f"memberID:{alarm.memberID} alarm:{name} ")
        return StatusResponse(
            header=self.backend.header(),
            version=self.version,
            dbSize=status.store_bytes,
            dbSizeInUse=status.store_bytes,
            leader=self.backend.shown_id(status.leader) if status.leader else 0,
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied_index,
            isLearner=status.role == "learner",
            errors=faults,
            storageVersion=cluster_version(self.version),
            dbSizeQuota=self.backend.database.quota_bytes(),
        )

    # Alarms.

    async def alarm(self, request: AlarmRequest, caller: Caller) -> AlarmResponse:
        """
        Serve `Alarm`: list, activate or deactivate alarms.

        The list has the alarms that reflect this member's health, and those that
        clients have activated.  An activated alarm stops all members from setting keys.
        """
        backend = self.backend
        if request.action == AlarmRequest.GET:
            await backend.check_here(caller, [ANY_ROLE])
            alarms = [
                one
                for one in self._alarms()
                if request.alarm in (AlarmType.NONE, one.alarm)
            ]
            return AlarmResponse(header=backend.header(), alarms=alarms)
        await backend.permissions.check(caller, [ADMIN])
        is_active = request.action == AlarmRequest.ACTIVATE
        if is_active and request.alarm == AlarmType.CORRUPT:
            raise EtcdError(Code.UNIMPLEMENTED, "the alarm CORRUPT cannot be activated")
        # Clients can activate only NOSPACE, so there is no other alarm to deactivate.
        if request.alarm != AlarmType.NOSPACE:
            return AlarmResponse(header=backend.header())
        outcome = await wait_for(
            backend.database.write(SetAlarm(request.memberID, is_active))
        )
        check_outcome(outcome)
        changed = AlarmMember(memberID=request.memberID, alarm=AlarmType.NOSPACE)
        # As in etcd, the response lists an alarm that was already active, but not one
        # that was to be deactivated and did not exist.
        is_known = is_active or outcome.status is OutcomeStatus.DONE
        alarms = [changed] if is_known else []
        return AlarmResponse(header=backend.header(), alarms=alarms)

    def _alarms(self) -> list[AlarmMember]:
        database = self.backend.database
        own = self.backend.shown_id(database.position().member_id)
        found = [(one, AlarmType.NOSPACE) for one in database.store.alarms.active]
        if database.is_full():
            found.append((own, AlarmType.NOSPACE))
        if Condition.STORE_DAMAGED in database.health.conditions:
            found.append((own, AlarmType.CORRUPT))
        return [
            AlarmMember(memberID=member, alarm=kind)
            for member, kind in dict.fromkeys(found)
        ]

    async def defragment(
        self, request: DefragmentRequest, caller: Caller
    ) -> DefragmentResponse:
        """
        Serve `Defragment`: have this member give the space of deleted data back.  The
        response does not wait for that work, which runs in the background.
        """
        await self.backend.check_here(caller, [ADMIN])
        self.backend.database.store.is_reclaim_requested = True
        return DefragmentResponse()

    # Checksums.

    async def hash(self, request: HashRequest, caller: Caller) -> HashResponse:
        """Serve `Hash`: return a checksum of all keys that this member has now."""
        await self.backend.allow_stale(caller, [ADMIN])
        header = self.backend.header()
        view = self.backend.database.store.open_range()
        value = await checksum(view, self.backend.turns)
        return HashResponse(header=header, hash=value)

    async def hash_kv(self, request: HashKVRequest, caller: Caller) -> HashKVResponse:
        """Serve `HashKV`: return a checksum of all keys, now or at a past revision."""
        await self.backend.allow_stale(caller, [ADMIN])
        database, header = self.backend.database, self.backend.header()
        compacted = database.store.compacted_revision
        if request.revision > header.revision:
            raise errors.future_revision()
        if 0 < request.revision <= compacted:
            raise errors.compacted()
        view = database.store.open_range(max(request.revision, 0) or None)
        value = await checksum(view, self.backend.turns)
        return HashKVResponse(
            header=header,
            hash=value,
            compact_revision=compacted or NEVER_COMPACTED,
            hash_revision=view.revision,
        )

    # Leadership.

    async def move_leader(
        self, request: MoveLeaderRequest, caller: Caller
    ) -> MoveLeaderResponse:
        """
        Serve `MoveLeader`: transfer leadership to a voter.  As in etcd, only the leader
        accepts the request.
        """
        await self.backend.permissions.check(caller, [ADMIN])
        database = self.backend.database
        if database.status().leader != database.position().member_id:
            raise errors.not_leader()
        member = database.members().get(self.backend.node_of(request.targetID))
        if member is None or member.learner:
            raise errors.bad_leader_transferee()
        await wait_for(database.transfer_leadership(member.id))
        return MoveLeaderResponse()

    def snapshot(self, responses: Responses, caller: Caller) -> PacedCall:
        """
        Serve `Snapshot`: stream the store's data in etcd's file format.
        """
        allow = partial(
            self.backend.allow_bulk_read, caller, [ADMIN], serializable=True
        )
        return PacedCall(self.backend, responses, lambda _: allow(), self._snapshot)

    def _snapshot(self, request: SnapshotRequest) -> Messages:
        with closing(self.backend.database.open_etcd_snapshot()) as backup:
            guard = self.backend.permissions.guard
            if guard is not None and guard.has_file:
                log.warn(
                    "a snapshot for etcd does not contain the users of the access file:"
                    " an etcd that is restored from it may admit every client, until"
                    " you create accounts there and enable them"
                )
            continuous = self.backend.database.status().backup
            if continuous is not None and continuous.encrypted:
                log.warn(PLAIN_DOWNLOAD)
            sent, is_over = 0, self.backend.turns.is_over
            for piece in backup.pieces:
                if piece:
                    sent += len(piece)
                    left = max(backup.size - sent, 0)
                    yield SnapshotResponse(remaining_bytes=left, blob=piece)
                elif is_over():
                    yield None
