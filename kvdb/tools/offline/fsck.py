"""
Checks the data directory of a stopped member.

The whole log and store are read, to check all checksums, including RocksDB's; the
order of segments, batches, entries and terms; the consistency of membership and
counters; and whether log and store match.  Nothing is changed.
"""

from __future__ import annotations

from attrs import frozen

from kvdb.core.wal.log import WalFormatError
from kvdb.core.wal.segment import CorruptLog
from kvdb.tools.offline.checks.check_log import LogCheck
from kvdb.tools.offline.checks.check_store import StoreCheck
from kvdb.tools.offline.checks.findings import LATER, Findings
from kvdb.tools.offline.directory import Progress, locked, read_log


@frozen(slots=True)
class Checked:
    """
    The result of `kvdbctl fsck`: its findings, and how much data it has read.

    @ivar segments: the number of log segments.
    @ivar log_bytes: the bytes of records in the log's segments.
    @ivar entries: the number of log entries.
    @ivar keys: the number of keys in the store.
    @ivar digest: the SHA-256 of all keys with their values and revisions; None if the
        store could not be read.
    """

    findings: Findings
    segments: int
    log_bytes: int
    entries: int
    keys: int
    digest: str | None


def fsck(directory: str, boot_id: str, progress: Progress) -> Checked:
    """
    Check the log and the store in the data directory of a stopped member.

    @param boot_id: the id of the machine's current boot.
    @raise DirectoryInUse: a member uses the directory.
    @raise UnusableDirectory: the path is not a data directory.
    """
    findings = Findings()
    done = 0

    def read(size: int) -> None:
        nonlocal done
        done += size
        progress(done)

    log_check = LogCheck(f"{directory}/log", boot_id, findings, read)
    store_check = StoreCheck(directory, findings, read)
    with locked(directory):
        log_check.check_segments()
        log_check.check_mark()
        try:
            with read_log(directory) as log:
                if log.repaired is not None:
                    log_check.note_torn(log.repaired)
                log_check.check_entries(log)
                store_check.check(log)
        except CorruptLog as error:
            log_check.note_corrupt(error)
            store_check.check(None)
        except WalFormatError as error:
            findings.error(f"{directory}/log", None, str(error), LATER)
    return Checked(
        findings,
        log_check.segments,
        log_check.size,
        log_check.entries,
        store_check.keys,
        store_check.digest,
    )
