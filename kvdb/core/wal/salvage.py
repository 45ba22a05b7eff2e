"""
Reads a damaged log, for a rescue: the entries that continue a store, up to the first
one that is missing.

A gap is a part of the segments that cannot be read.  It may have held entries that
replaced earlier ones, so the entries on its two sides need not belong to one log.  An
entry after a gap is therefore accepted only if Raft guarantees that it follows the
entry before it: that one is in the store, is committed, or has the same term.

Rules: nothing is written; a batch is used as a whole or not at all; a gap among the
entries that the store has applied loses nothing.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from attrs import define
from twisted.internet.task import Clock

from kvdb.core.raft.messages import Entry, HardState
from kvdb.core.wal.filesystem import File, FileSystem
from kvdb.core.wal.journal import SEGMENT_RECORD, Journal
from kvdb.core.wal.log import MARK_RECORD, SEGMENT_BYTES, WriteAheadLog
from kvdb.core.wal.records import BadRecord, RecordType, decode_record
from kvdb.core.wal.segment import (
    BATCH,
    BATCH_BYTES,
    SEGMENT_NAME,
    Batch,
    Segment,
    SegmentRecord,
    decode_batch,
    find_batch,
    to_place,
)

_PAGE_BYTES: Final = 4096


@define(slots=True, eq=False)
class SalvagedLog(WriteAheadLog):
    """
    The readable entries of a damaged log that continue a store.  It can only be read.

    @ivar newest_index: the last index that the readable records show the log to have
        had.  Entries are lost if it exceeds `last_index()`.
    @ivar has_lost_end: whether a gap follows the last readable entry, and may have held
        more entries.
    @ivar _is_joined: whether nothing is missing between the last accepted entry and the
        record that is being read.
    @ivar _is_other_branch: whether the log's entry at the store's index has another
        term than the store's, so that the entries after it do not continue the store.
    """

    newest_index: int = 0
    has_lost_end: bool = True
    _is_joined: bool = False
    _is_other_branch: bool = False

    @classmethod
    def read(
        cls,
        filesystem: FileSystem,
        directory: str,
        index: int,
        term: int,
        see: Callable[[Entry], None],
    ) -> SalvagedLog:
        """
        Read the log in `directory`, which may be missing, for a store that has applied
        the entry with `index` and `term`.

        @param see: called with every readable entry after `index`, even if the entry
            cannot be used.
        @raise WalFormatError: a later release wrote the log.
        """
        journal = Journal(filesystem, directory, Clock(), SEGMENT_BYTES)
        log = cls(directory, journal, filesystem.lock(f"{directory}/lock"))
        log._clear_entries(index, term)
        try:
            for found in _records(journal):
                if found is None:
                    log._is_joined, log.has_lost_end = False, True
                    continue
                segment, record = found
                log._salvage(segment, record)
                if record.entry is not None and record.entry.index > index:
                    see(record.entry)
        except BaseException:
            log.close()
            raise
        return log

    def _salvage(self, segment: Segment, record: SegmentRecord) -> None:
        if record.entry is not None:
            self._salvage_entry(segment, record.offset, record.entry)
        elif record.kind == RecordType.MARK:
            self.newest_index, term, is_reset = MARK_RECORD.unpack(record.body)
            self.has_lost_end = False
            if is_reset:
                self._drop_all(self.newest_index, term)
        elif record.kind != RecordType.SEGMENT:
            commit = self.hard_state.commit
            self._replay(segment, record)
            self.newest_index = max(self.newest_index, self.hard_state.commit)
            if not self._is_joined:
                # The commit index may mean entries that replaced the accepted ones.
                state = self.hard_state
                self.hard_state = HardState(state.term, state.vote, commit)

    def _salvage_entry(self, segment: Segment, offset: int, entry: Entry) -> None:
        self.newest_index, self.has_lost_end = entry.index, False
        if entry.index <= self._mark_index:
            self._drop_all(entry.index, entry.term)
            return
        self._is_joined = self._follows(entry)
        self._truncate(entry.index)
        if self._is_joined:
            self._note(to_place(segment.number, offset), entry)
            self._trim_recent()

    def _drop_all(self, index: int, term: int) -> None:
        """Drop the accepted entries, as the log ended at `index` after them."""
        self._truncate(self._mark_index + 1)
        self._is_joined = False
        self._is_other_branch = index == self._mark_index and term != self._mark_term

    def _follows(self, entry: Entry) -> bool:
        """Whether `entry` is known to follow the store, or an accepted entry."""
        before = entry.index - 1
        if before > self.last_index() or self._is_other_branch:
            return False
        if before == self._mark_index:
            # A store from a snapshot may be ahead of entries that were never committed.
            is_installing = self.identity is not None and self.identity.installing
            return entry.term >= self._mark_term and not is_installing
        return (
            self._is_joined
            or before <= self.hard_state.commit
            or self.term(before) == entry.term
        )


def _records(journal: Journal) -> Iterator[tuple[Segment, SegmentRecord] | None]:
    """Open the segments of `journal`; yield their records, and None for each gap."""
    filesystem, directory = journal.filesystem, journal.directory
    names = filesystem.list(directory) if filesystem.exists(directory) else []
    previous = (0, 0)  # the number in the previous file's name, and its length
    for name in filter(SEGMENT_NAME.fullmatch, names):
        number = int(name[4:], 16)
        file = filesystem.open(f"{directory}/{name}")
        # The journal needs consecutive numbers, even if files are missing.
        segment = Segment(len(journal.segments) + 1, file, file.size())
        journal.segments.append(segment)
        for batch in _batches(_read_all(file)):
            if batch is None:
                yield None
                continue
            if batch.records and batch.records[0].kind == RecordType.SEGMENT:
                own, length_before = SEGMENT_RECORD.unpack(batch.records[0].body)
                if own != number or previous != (number - 1, length_before):
                    yield None
                if own != number:
                    break  # the file has another segment's content
            segment.length = batch.end
            yield from ((segment, record) for record in batch.records)
        previous = (number, segment.length)


def _read_all(file: File) -> bytes:
    """Read `file`.  Pages that the disk cannot read become invalid bytes."""
    with suppress(OSError):
        return file.read(0, file.size())
    pages = []
    for offset in range(0, file.size(), _PAGE_BYTES):
        try:
            pages.append(file.read(offset, _PAGE_BYTES))
        except OSError:
            pages.append(b"\xff" * _PAGE_BYTES)
    return b"".join(pages)


def _batches(buffer: bytes) -> Iterator[Batch | None]:
    """Yield the valid batches in a segment's content, and None for each gap."""
    offset, end = 0, len(buffer.rstrip(b"\0"))
    if not end:
        yield None
    while offset < end:
        try:
            batch = decode_batch(buffer, offset)
        except BadRecord:
            yield None
            found = find_batch(buffer, _after_bad_batch(buffer, offset))
            if found is None:
                return
            batch = found
        yield batch
        offset = batch.end


def _after_bad_batch(buffer: bytes, start: int) -> int:
    """
    Return where to look for the next batch after the invalid one at `start`.  Its
    entries are stepped over if possible, since a client's value may look like a batch.
    """
    with suppress(BadRecord, struct.error):
        kind, body, offset = decode_record(buffer, start)
        if kind == RecordType.BATCH:
            return offset + int(BATCH.unpack(body)[1])
    offset = start + BATCH_BYTES
    with suppress(BadRecord):
        while (record := decode_record(buffer, offset))[0] != RecordType.BATCH:
            offset = record[2]
    return offset
