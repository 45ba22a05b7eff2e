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
settles the question (`kvdb.core.node.members.member_upkeep`): `ROTATE_IDS` writes the
record once the store's format has it, and `KEEP_IDS` ends the expectation.

Both commands register a data directory for member 0, which cannot exist.  Every earlier
release applies that as `NOT_FOUND` and changes nothing, so they need no new format.
That matters for release 5ce5d46, whose founders write the record outside the log: it
speaks the same peer protocol as this one, and has the record already.
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import define

from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.commands import RegisterInstance
from kvdb.core.store.engine.base import Engine
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import ID_FORM_KEY

ID_ROTATION: Final = 32
"""
The number of bits by which a new cluster rotates the member ids that it shows to
clients of etcd, because jq and JavaScript keep only the first 53 bits of a number.
"""

ROTATION_FORMAT: Final = 4
"""
The first version of the store's format that can record that member ids are shown to
clients of etcd with their bits rotated, so that jq and JavaScript do not round them.
"""

ROTATE_IDS: Final = RegisterInstance(NO_NODE, ID_ROTATION)
"""
The command that records on every member that clients of etcd see member ids with their
bits rotated by 32, so that jq and JavaScript do not round them.  It is encoded as the
registration of a data directory for the nonexistent member 0, which earlier releases
ignore.
"""

KEEP_IDS: Final = RegisterInstance(NO_NODE, 0)
"""
The command that makes members show clients of etcd the plain member ids instead of
bit-rotated ones, unless the store has already recorded `ROTATE_IDS`.  It registers a
data directory for the nonexistent member 0, so it changes nothing in the engine and
earlier releases ignore it.
"""

_U64: Final = struct.Struct(">Q")


@define(slots=True, eq=False)
class MemberIdForm:
    """
    Whether this member shows member ids to clients of etcd as they are, or with their
    bits rotated so that jq and JavaScript, which keep only 53 bits of a number, do not
    round them.

    @ivar recorded: the number of bits to rotate by, as the store records it; 0 if the
        store records none.
    @ivar is_pending: whether this member shows rotated ids provisionally, before a log
        entry has made that choice for all members.
    """

    recorded: int = 0
    is_pending: bool = False

    @classmethod
    def load(cls, engine: Engine, store_format: int) -> MemberIdForm:
        """
        Load from `engine` whether clients of etcd see member ids with their bits
        rotated, which keeps jq and JavaScript from rounding them.

        @param store_format: the version of the format of the store in `engine`.
        """
        recorded = int.from_bytes(engine.get(ID_FORM_KEY) or b"", "big")
        # In an earlier format only a founder of release 5ce5d46 can have written the
        # record, so other members may lack it.
        return cls(recorded, recorded > 0 and store_format < ROTATION_FORMAT)

    @property
    def rotation(self) -> int:
        """
        The number of bits by which this member rotates the member ids that it shows to
        clients of etcd, so that jq and JavaScript do not round them; 0 for plain ids.
        """
        return self.recorded or (ID_ROTATION if self.is_pending else 0)

    def expect_rotation(self) -> None:
        """
        Provisionally show member ids to clients of etcd with their bits rotated by 32,
        so that jq and JavaScript do not round them.  This lasts until the log records
        the rotation, or until the log or a member of an earlier release rules it out.
        """
        self.is_pending = True

    def expect_no_rotation(self) -> None:
        """
        Stop provisionally showing member ids to clients of etcd with their bits rotated
        (which keeps jq and JavaScript from rounding them), and show the plain ids.  Do
        nothing if the store has recorded that ids are rotated.
        """
        if not self.recorded:
            self.is_pending = False

    def apply(
        self, batch: WriteBatch, command: RegisterInstance, store_format: int
    ) -> None:
        """
        Apply a command that decides how clients of etcd see member ids: `ROTATE_IDS`
        for ids with their bits rotated, or `KEEP_IDS` for plain ids.  Any other command
        is ignored, and so is `ROTATE_IDS` if `store_format` is too old to record it.
        """
        if command == KEEP_IDS:
            self.expect_no_rotation()
        elif command == ROTATE_IDS and store_format >= ROTATION_FORMAT:
            self.recorded, self.is_pending = ID_ROTATION, False
            batch.changes[ID_FORM_KEY] = _U64.pack(ID_ROTATION)
