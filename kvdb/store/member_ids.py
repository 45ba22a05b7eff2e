"""
The form in which clients of etcd see member ids.

jq and JavaScript keep only the first 53 bits of a number, so a new cluster shows its
ids rotated to the left.  A cluster that release 0.2.0 or an earlier one began keeps the
plain ids that its clients know.

======  ======================================================================
``mi``  the rotation in bits; without this record, ids are plain
======  ======================================================================

Each founder creates the initial state by itself, perhaps with release 0.2.0, which
refuses a store with that record.  So founders do not write it.  They only *expect* the
rotation, in memory, which spares clients a change of ids in the usual case.  The log
settles the question (`kvdb.node.member_upkeep`): `ROTATE_IDS` writes the record once
the store's format has it, and `KEEP_IDS` ends the expectation.

Both commands register a data directory for member 0, which cannot exist.  Every earlier
release applies that as `NOT_FOUND` and changes nothing, so they need no new format.
That matters for release 5ce5d46, whose founders write the record outside the log: it
speaks the same peer protocol as this one, and has the record already.
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import define

from kvdb.raft.messages import NO_NODE
from kvdb.store.commands import RegisterInstance
from kvdb.store.engine.base import Engine
from kvdb.store.engine.batch import WriteBatch

ID_ROTATION: Final = 32
"""
The number of bits by which a new cluster rotates the member ids that it shows to
clients of etcd, because jq and JavaScript keep only the first 53 bits of a number.
"""

ROTATION_FORMAT: Final = 4
"""The first store format that records the rotation of member ids."""

ROTATE_IDS: Final = RegisterInstance(NO_NODE, ID_ROTATION)
"""
The command that records on every member that member ids are shown rotated to clients of
etcd.
"""

KEEP_IDS: Final = RegisterInstance(NO_NODE, 0)
"""
The command that makes members show plain, unrotated member ids unless a rotation is
recorded.  The command changes nothing in the engine.
"""

_KEY: Final = b"mi"
_U64: Final = struct.Struct(">Q")


@define(slots=True, eq=False)
class MemberIdForm:
    """
    Whether this member shows member ids to clients of etcd plain or bit-rotated.

    @ivar recorded: the rotation in the store, in bits; 0 if it has none.
    @ivar is_pending: whether this member shows rotated ids although the log has not yet
        recorded the rotation on every member.
    """

    recorded: int = 0
    is_pending: bool = False

    @classmethod
    def load(cls, engine: Engine, store_format: int) -> MemberIdForm:
        """
        Load the rotation of member ids from an engine whose store has the format
        `store_format`.
        """
        recorded = int.from_bytes(engine.get(_KEY) or b"", "big")
        # In an earlier format only a founder of release 5ce5d46 can have written the
        # record, so other members may lack it.
        return cls(recorded, recorded > 0 and store_format < ROTATION_FORMAT)

    @property
    def rotation(self) -> int:
        """
        The number of bits by which this member rotates the member ids that it shows to
        clients of etcd; 0 for plain ids.
        """
        return self.recorded or (ID_ROTATION if self.is_pending else 0)

    def expect_rotation(self) -> None:
        """
        Show rotated member ids provisionally, until the log or a member of an earlier
        release rules the rotation out.
        """
        self.is_pending = True

    def expect_no_rotation(self) -> None:
        """
        Show unrotated member ids to clients of etcd, unless the store has recorded a
        rotation.
        """
        if not self.recorded:
            self.is_pending = False

    def apply(
        self, batch: WriteBatch, command: RegisterInstance, store_format: int
    ) -> None:
        """
        Apply `ROTATE_IDS` or `KEEP_IDS` to a store with the format `store_format`, and
        ignore any other command.
        """
        if command == KEEP_IDS:
            self.expect_no_rotation()
        elif command == ROTATE_IDS and store_format >= ROTATION_FORMAT:
            self.recorded, self.is_pending = ID_ROTATION, False
            batch.changes[_KEY] = _U64.pack(ID_ROTATION)
