"""
Checks the log of a data directory.

Each segment is read separately, to find all bad records and not just the first.  As at
the start of a member, it is then decided whether a bad record is corruption or the torn
end that a crash leaves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

from kvdb.common.abandoned_members import ABANDONED_MEMBERS_FILE
from kvdb.core.backup.member_notes import BACKED_UP_FILE, RESTORED_FROM_FILE
from kvdb.core.node.storage.founding_file import FOUNDING_FILE
from kvdb.core.raft.confchange import as_v2, decode_conf_change
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.codecs.command_codec import (
    UnknownCommand,
    decode_command,
    decode_member_change,
    split_commands,
)
from kvdb.core.wal.aside import is_data
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.moves import FORMER_URLS
from kvdb.core.wal.moves import MOVES_FILE as MOVES
from kvdb.core.wal.records import BadRecord
from kvdb.core.wal.segment import (
    CUT_SHORT_REMEDY,
    CorruptLog,
    TornEnd,
    decode_batch,
    find_batch,
)
from kvdb.core.wal.unsynced import LOST, MARK, REMEDY, UnsyncedMarker
from kvdb.tools.offline.checks.findings import LATER, START, Findings
from kvdb.tools.offline.files import ReadOnlyFileSystem

_OTHER_FILES: Final = frozenset(
    {
        "lock",
        "reserve",
        MARK,
        MOVES,
        FORMER_URLS,
        FOUNDING_FILE,
        "HELD_BACK",
        RESTORED_FROM_FILE,
        BACKED_UP_FILE,
        ABANDONED_MEMBERS_FILE,
    }
)
"""The names of the files other than segments that belong in a log's directory."""

SYNC: Final = "start the node, which syncs them, before the machine is shut down"

READ_BYTES: Final = 1 << 20
"""The bytes of log entries that the check reads at a time."""

TORN: Final = (
    "nothing after a crash, the next start erases it; otherwise check the disk"
)

Read = Callable[[int], None]
"""A progress callback, called with the number of bytes read since its last call."""


@define(slots=True, eq=False)
class LogCheck:
    """
    The check of one member's Raft log by `kvdbctl fsck`, with its running totals.

    @ivar segments: the number of segments read.
    @ivar size: the bytes of records in the segments read.
    @ivar entries: the number of entries read.
    """

    directory: str
    boot_id: str
    findings: Findings
    read: Read
    segments: int = 0
    size: int = 0
    entries: int = 0
    _bad: list[tuple[str, BadRecord]] = field(factory=list)

    def check_segments(self) -> None:
        """
        Read every segment and collect its invalid records.  They are reported as errors
        only if `note_corrupt` is called later.
        """
        filesystem = ReadOnlyFileSystem()
        for name in filter(is_data, filesystem.list(self.directory)):
            path = f"{self.directory}/{name}"
            if name.startswith("log-") and not name.endswith(".new"):
                file = filesystem.open(path)
                buffer = file.read(0, file.size())
                file.close()
                self.segments += 1
                self._check_segment(path, buffer)
                self.read(len(buffer))
            elif name not in _OTHER_FILES and not name.endswith(".new"):
                self.findings.warning(
                    path, None, "this file does not belong to kvdb", "move it elsewhere"
                )

    def _check_segment(self, path: str, buffer: bytes) -> None:
        offset = 0
        end = len(buffer.rstrip(b"\0"))
        while offset < end:
            try:
                batch = decode_batch(buffer, offset)
            except BadRecord as error:
                self._bad.append((path, error))
                found = find_batch(buffer, offset + 1)
                if found is None:
                    break
                batch = found
            self.size += batch.end - offset
            offset = batch.end

    def check_mark(self) -> None:
        """
        Report if the marker of `--sync-interval` shows that acknowledged writes may be
        missing from the disk.
        """
        mark = UnsyncedMarker(ReadOnlyFileSystem(), self.directory, self.boot_id)
        if mark.is_of_before():
            self.findings.error(mark.path, None, LOST, REMEDY)
        elif mark.is_set():
            what = "the latest acknowledged writes are not yet synced to the disk"
            self.findings.warning(mark.path, None, what, SYNC)

    def note_torn(self, torn: TornEnd) -> None:
        """
        Add a warning that the log ends in an incomplete write, as after a crash, or
        that its file has lost its end.
        """
        if torn.is_cut_short:
            self.findings.warning(torn.path, torn.offset, torn.why, CUT_SHORT_REMEDY)
            return
        what = f"the end of the log is incomplete ({torn.why})"
        self.findings.warning(torn.path, torn.offset, what, TORN)

    def note_corrupt(self, error: CorruptLog) -> None:
        """
        Report that the log cannot be opened, with an error for each invalid record.
        """
        self.findings.error(error.path, error.offset, error.why)
        for path, bad in self._bad:
            self.findings.error(path, bad.offset, bad.why)

    def check_entries(self, log: WriteAheadLog) -> None:
        """
        Check that every entry of `log` can be decoded, that terms never decrease, and
        that the hard state agrees with the entries.
        """
        index, last = log.first_index(), log.last_index()
        term = log.term(index - 1)
        while index <= last:
            try:
                entries = log.entries(index, last + 1, READ_BYTES)
            except CorruptLog as error:
                self.findings.error(error.path, error.offset, error.why)
                return
            for entry in entries:
                self._check_entry(entry, term)
                term = entry.term
            index += len(entries)
        if log.identity is None:
            what = "the log has no identity"
            self.findings.warning(self.directory, None, what, START)
        state = log.hard_state
        if state.term < term:
            self._error(f"the hard state has term {state.term}, but entries {term}")
        if state.commit > last:
            self._error(f"entry {state.commit} was committed, but the last is {last}")

    def _check_entry(self, entry: Entry, term: int) -> None:
        self.entries += 1
        if entry.term < term:
            self._error(f"entry {entry.index} has term {entry.term}, after term {term}")
        try:
            read_entry(entry)
        except (UnknownCommand, ValueError) as error:
            self.findings.error(
                self.directory, None, f"entry {entry.index}: {error}", LATER
            )
        self.read(entry.size)

    def _error(self, what: str) -> None:
        self.findings.error(self.directory, None, what)


def read_entry(entry: Entry) -> None:
    """
    Decode the commands or the membership change in a log entry, only to validate them.

    @raise UnknownCommand, ValueError: this release cannot apply the entry.
    """
    if entry.type is not EntryType.NORMAL:
        decode_member_change(as_v2(decode_conf_change(entry)).context)
        return
    for command in split_commands(entry.data):
        decode_command(command)
