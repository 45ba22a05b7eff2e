"""
The replicated membership.

=====  =======================================  ==================================
``n``  member id                                the member
``r``  member id                                a removed member, with its
                                                `Replacement` if it has one
``mc``                                          voters, learners, and members that
                                                are being added or removed
=====  =======================================  ==================================

Rules: a removed id is never reused; `kvdb.core.store.membership.member_rules` decides
which changes are valid.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final

from attrs import define, evolve, field

from kvdb.core.raft.messages import ConfChangeType, ConfState
from kvdb.core.store.codecs.command_codec import MemberChange
from kvdb.core.store.codecs.record_codec import (
    decode_conf_state,
    decode_member,
    encode_conf_state,
    encode_member,
)
from kvdb.core.store.commands import (
    Member,
    Outcome,
    OutcomeStatus,
    Reason,
    RegisterInstance,
    SetMember,
)
from kvdb.core.store.engine.base import Engine
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import (
    FORMER_MEMBER_END,
    FORMER_MEMBER_PREFIX,
    MEMBER_END,
    MEMBER_PREFIX,
    MEMBERSHIP_KEY,
)
from kvdb.core.store.membership.member_ids import MemberIdForm
from kvdb.core.store.membership.peer_urls import is_same_place
from kvdb.core.store.membership.replacements import (
    Replacement,
    decode_replacement,
    encode_replacement,
    replacement_of,
)

_U64: Final = struct.Struct(">Q")


@define(slots=True, eq=False)
class MemberTable:
    """
    The current and former members, kept in memory and written through to the engine.

    @ivar by_id: the current members, in order of ids.  Each change of members or URLs
        replaces the dictionary, so callers can detect a change by identity.
    @ivar removed: ids of former members.
    @ivar former_urls: the (member id, peer URL) tuples of members' previous peer URLs,
        which stay here until `kvdb.core.node.members.membership` has noted them.
    @ivar id_form: whether clients of etcd see member ids plain, or with their bits
        rotated so that JavaScript does not round them.
    @ivar replacements: by id, the former members that were replaced because they had
        lost their data.
    """

    by_id: dict[int, Member] = field(factory=dict)
    removed: set[int] = field(factory=set)
    conf_state: ConfState = field(factory=ConfState)
    former_urls: set[tuple[int, str]] = field(factory=set)
    id_form: MemberIdForm = field(factory=MemberIdForm)
    replacements: dict[int, Replacement] = field(factory=dict)

    @property
    def id_rotation(self) -> int:
        """
        The number of bits by which member ids are rotated for clients of etcd, so that
        jq and JavaScript do not round them; 0 for plain ids.
        """
        return self.id_form.rotation

    @classmethod
    def load(cls, engine: Engine, store_format: int) -> MemberTable:
        """
        Load the membership from an engine whose store has the format `store_format`.
        """
        data = engine.get(MEMBERSHIP_KEY)
        removed = {
            _U64.unpack(key[1:])[0]: one
            for key, one in engine.scan(FORMER_MEMBER_PREFIX, FORMER_MEMBER_END)
        }
        conf_state = decode_conf_state(data) if data else ConfState()
        members = cls({}, set(removed), conf_state)
        members.replacements = {
            node: decode_replacement(one) for node, one in removed.items() if one
        }
        members._rebuild_by_id(
            decode_member(data) for _, data in engine.scan(MEMBER_PREFIX, MEMBER_END)
        )
        members.id_form = MemberIdForm.load(engine, store_format)
        return members

    def begin(
        self, batch: WriteBatch, members: Sequence[Member], conf_state: ConfState
    ) -> None:
        """Replace the membership by `members`, and forget all former members."""
        for node in self.by_id:
            batch.changes[MEMBER_PREFIX + _U64.pack(node)] = None
        for node in self.removed:
            batch.changes[FORMER_MEMBER_PREFIX + _U64.pack(node)] = None
        self.by_id, self.removed, self.replacements = {}, set(), {}
        for member in members:
            self._put(batch, member)
        self.set_conf_state(batch, conf_state)

    def change(
        self, batch: WriteBatch, kind: ConfChangeType, record: MemberChange
    ) -> None:
        """
        Add, promote or remove the member that a validated membership change names.  The
        caller must call `set_conf_state` next.
        """
        node = record.member_id
        if kind is ConfChangeType.REMOVE_NODE:
            member = self.by_id.pop(node)
            self.removed.add(node)
            batch.changes[MEMBER_PREFIX + _U64.pack(node)] = None
            batch.changes[FORMER_MEMBER_PREFIX + _U64.pack(node)] = b""
            if record.replaces:
                begun = replacement_of(member, record.time_ms, self.replacements)
                self._put_replacement(batch, node, begun)
        elif node not in self.by_id:
            self._put(batch, Member(node, record.url, replica=record.replica))
        elif self.by_id[node].replica:  # it is promoted
            self._put(batch, evolve(self.by_id[node], replica=False))

    def register_instance(
        self, batch: WriteBatch, command: RegisterInstance
    ) -> Outcome:
        """
        Record the random id that identifies a member's data directory (its instance
        id).  The command is refused if another instance id is already recorded for the
        member.
        """
        member = self.by_id.get(command.node_id)
        if member is None:
            return Outcome(OutcomeStatus.NOT_FOUND)
        if member.instance_id not in (0, command.instance_id):
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.OTHER_DIRECTORY)
        self._put(batch, evolve(member, instance_id=command.instance_id))
        return Outcome(OutcomeStatus.DONE)

    def update(self, batch: WriteBatch, command: SetMember) -> Outcome:
        """Apply a validated `SetMember`, which changes a member's URLs or name."""
        member = self.by_id[command.node_id]
        self.by_id = dict(self.by_id)  # the node detects changes by identity
        changed = evolve(
            member,
            url=command.url or member.url,
            name=command.name or member.name,
            client_urls=command.client_urls or member.client_urls,
        )
        if changed.url != member.url:
            self.former_urls.add((member.id, member.url))
        self._put(batch, changed)
        return Outcome(OutcomeStatus.DONE)

    def set_conf_state(self, batch: WriteBatch, conf_state: ConfState) -> None:
        """Record which members are voters and which are learners."""
        self.conf_state = conf_state
        batch.changes[MEMBERSHIP_KEY] = encode_conf_state(conf_state)
        self._rebuild_by_id(self.by_id.values())

    def _put(self, batch: WriteBatch, member: Member) -> None:
        self.by_id[member.id] = member
        batch.changes[MEMBER_PREFIX + _U64.pack(member.id)] = encode_member(member)
        # Whoever takes the URL is the successor, even if an operator was first.
        for node, one in list(self.replacements.items()):
            if not one.successor and is_same_place(one.url, member.url):
                self._put_replacement(batch, node, evolve(one, successor=member.id))

    def _put_replacement(self, batch: WriteBatch, node: int, one: Replacement) -> None:
        self.replacements[node] = one
        batch.changes[FORMER_MEMBER_PREFIX + _U64.pack(node)] = encode_replacement(one)

    def _rebuild_by_id(self, members: Iterable[Member]) -> None:
        learners = self.conf_state.learners
        self.by_id = {
            member.id: evolve(member, learner=member.id in learners)
            for member in sorted(members, key=lambda member: member.id)
        }
