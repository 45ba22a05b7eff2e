"""
The report that a member sends to the others, about once a second, from protocol
version 2 on.  Its layout is in docs/internals/protocol.md.

Rules: the windows detect diverged members.  The links, the flags and the conditions
guide leadership transfers, and the refusal of writes for lack of space.  The priority
and the chosen term guide transfers too.  The backup's index decides which entries stay
in the log, and the space for history which revisions stay in the store.  The times
expose a wrong clock.
Everything else is only displayed.  A report may be a second old.

To add a field, encode it last, also when it is 0, because fields are found by their
position.  Give it a default, since the last release omits it.  Set it in
`kvdb.core.node.health.reports`, and specify its bytes.  To show it to clients, add it
to `MemberStatus`, as `kvdb.core.node.status` describes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final

from attrs import evolve, frozen

from kvdb.core.peer.framing import ProtocolError

ROLES: Final = ("follower", "candidate", "leader", "learner")
"""
The names of the roles in a report, indexed by their numbers on the wire.  A
pre-candidate is reported as a candidate.
"""

MAX_REPORTED_BYTES: Final = 255
"""
The maximum size of the release version and of the client URL in a report; longer text
is cut off.
"""

MAX_LISTED: Final = 255
"""
The limit on each of the lists in a member's status report: the peers that it is
connected to, the hashes of its applied entries, and its options.
"""

MAX_BACKUP_ERROR_BYTES: Final = 1000
"""The maximum size of the backup's error or notice in a report; more is cut off."""

_TAKES_NO_WRITES: Final = 1
_SYNCS_LATER: Final = 2
_IS_FULL: Final = 4
_HAS_CONDITIONS: Final = 8
_HAS_ACCESS_DIGEST: Final = 16
_HAS_BACKUP: Final = 32
_HAS_TIME: Final = 64
_HAS_BACKUP_NOTICE: Final = 128

_NUMBERS: Final = (
    "term",
    "leader",
    "commit_index",
    "applied_index",
    "last_index",
    "revision",
    "store_bytes",
    "log_bytes",
)
"""
The integer fields of `MemberReport` that follow the role, in their order on the wire.
"""

_FIXED: Final = struct.Struct(f">B{len(_NUMBERS)}Q")
_ID: Final = struct.Struct(">Q")
_CONDITIONS: Final = struct.Struct(">I")
_DIGEST: Final = struct.Struct(">Q")
_TIME: Final = struct.Struct(">Q")
_HISTORY: Final = struct.Struct(">QQ")
_PRIORITY: Final = struct.Struct(">IQ")
_CHECKSUM: Final = struct.Struct(">I")
_WINDOW: Final = struct.Struct(">QQ")
_BACKUP: Final = struct.Struct(">QQQqqIH")
_UNKNOWN_AGE: Final = -1


@frozen(slots=True, kw_only=True)
class BackupReport:
    """
    What a member with a `--backup-url` knows about its cluster's continuous backup.

    @ivar url_digest: a hash of the member's `--backup-url`.
    @ivar index, revision: the last log entry and revision that can be restored.
    @ivar age_ms: the time since the backup last held every change; None if unknown.
    @ivar full_age_ms: the age of the newest full backup; None if unknown.
    @ivar gaps: the number of gaps between the retained backups.
    @ivar error: why the last attempt failed; empty if it succeeded.
    @ivar notice: a lasting warning, such as that of a second writer; empty if none.
    @ivar history: the name of the history that the cluster writes; empty if unknown.
    """

    url_digest: int
    index: int
    revision: int
    age_ms: int | None
    full_age_ms: int | None
    gaps: int
    error: str
    notice: str = ""
    history: str = ""


@frozen(slots=True)
class HistoryReport:
    """
    What a member knows about the disk space for the history of keys.

    @ivar limit: the bytes of history that the member's disk can keep.
    @ivar cut_revision: the newest revision to which any leader has compacted the
        history for lack of space, as far as the member knows; 0 for none.
    """

    limit: int
    cut_revision: int


@frozen(slots=True, kw_only=True)
class MemberReport:
    """
    The status that a member sends to each of its peers about once a second.

    @ivar leader: the id of the leader that the member knows; 0 for none.
    @ivar client_url: the URL at which the member serves clients; empty until it
        listens.
    @ivar links: the ids of the peers that the member is connected to.
    @ivar windows: the last index and the hash of each of the newest complete windows
        (runs of consecutive applied entries).  Members compare these hashes to detect
        that their data has diverged.
    @ivar takes_writes: whether the member's disk responds and is not full.
    @ivar syncs_first: whether the member syncs writes before it acknowledges them.
    @ivar is_full: whether the member refuses writes that add data.
    @ivar conditions: one bit for each health condition of the member
        (`kvdb.core.health`).
    @ivar access_digest: the digest of the member's access file
        (`kvdb.core.access.digest`); 0 if it has no such file.
    @ivar backup: the state of continuous backup; None if that is off on the member.
    @ivar time_ms: the member's own clock, in milliseconds since 1970.
    @ivar options: the name and a checksum of each option that should be equal on all
        members.
    @ivar history: the member's space for history.
    @ivar leader_priority: the member's `--leader-priority`.
    @ivar chosen_term: the term whose leader an operator has just chosen through this
        member; otherwise 0.
    @ivar checksums: a few indexes, each with the checksum of the entries up to it
        (`kvdb.core.store.log_checksum`); empty if the member or its release has none.
    """

    role: str
    term: int
    leader: int
    commit_index: int
    applied_index: int
    last_index: int
    revision: int
    store_bytes: int
    log_bytes: int
    version: str
    client_url: str
    links: Sequence[int] = ()
    windows: Sequence[tuple[int, int]] = ()
    takes_writes: bool = True
    syncs_first: bool = True
    is_full: bool = False
    conditions: int = 0
    access_digest: int = 0
    backup: BackupReport | None = None
    time_ms: int = 0
    options: Sequence[tuple[str, int]] = ()
    history: HistoryReport = HistoryReport(0, 0)
    leader_priority: int = 0
    chosen_term: int = 0
    checksums: Sequence[tuple[int, int]] = ()


def encode_report(report: MemberReport) -> bytes:
    """Encode the body of a REPORT frame."""
    version = report.version.encode("ascii", "replace")[:MAX_REPORTED_BYTES]
    url = report.client_url.encode("ascii", "replace")[:MAX_REPORTED_BYTES]
    links, windows = report.links[:MAX_LISTED], report.windows[:MAX_LISTED]
    numbers = [getattr(report, name) for name in _NUMBERS]
    fixed = _FIXED.pack(ROLES.index(report.role), *numbers)
    parts = [fixed, bytes([len(version)]), version]
    parts += [len(url).to_bytes(2, "big"), url]
    parts += [bytes([len(links)]), *(_ID.pack(node) for node in links)]
    parts += [bytes([len(windows)]), *(_WINDOW.pack(*window) for window in windows)]
    flags = {
        _TAKES_NO_WRITES: not report.takes_writes,
        _SYNCS_LATER: not report.syncs_first,
        _IS_FULL: report.is_full,
        _HAS_CONDITIONS: bool(report.conditions),
        _HAS_ACCESS_DIGEST: True,
        _HAS_BACKUP: report.backup is not None,
        _HAS_BACKUP_NOTICE: bool(report.backup and report.backup.notice),
        _HAS_TIME: True,
    }
    parts += [bytes([sum(flag for flag, is_set in flags.items() if is_set)])]
    if report.conditions:
        parts += [_CONDITIONS.pack(report.conditions)]
    parts += [_DIGEST.pack(report.access_digest)]
    if report.backup is not None:
        parts += [_encode_backup(report.backup)]
    parts += [_TIME.pack(report.time_ms)]
    if report.backup is not None and report.backup.notice:
        notice = report.backup.notice.encode(errors="replace")[:MAX_BACKUP_ERROR_BYTES]
        parts += [len(notice).to_bytes(2, "big"), notice]
    options = report.options[:MAX_LISTED]
    parts += [bytes([len(options)])]
    for name, checksum in options:
        parts += [bytes([len(name)]), name.encode("ascii"), _CHECKSUM.pack(checksum)]
    parts += [_HISTORY.pack(report.history.limit, report.history.cut_revision)]
    if report.backup is not None:
        name = report.backup.history
        parts += [bytes([len(name)]), name.encode("ascii", "replace")]
    # Zeros are sent too: a later release's next field must not take this place.
    parts += [_PRIORITY.pack(report.leader_priority, report.chosen_term)]
    checksums = report.checksums[:MAX_LISTED]
    parts += [bytes([len(checksums)]), *(_WINDOW.pack(*one) for one in checksums)]
    return b"".join(parts)


def _encode_backup(backup: BackupReport) -> bytes:
    error = backup.error.encode(errors="replace")[:MAX_BACKUP_ERROR_BYTES]
    ages = [
        _UNKNOWN_AGE if age is None else age
        for age in (backup.age_ms, backup.full_age_ms)
    ]
    position = backup.url_digest, backup.index, backup.revision
    return _BACKUP.pack(*position, *ages, backup.gaps, len(error)) + error


def _decode_backup(read: Callable[[int], bytes]) -> BackupReport:
    digest, index, revision, age, full_age, gaps, length = _BACKUP.unpack(
        read(_BACKUP.size)
    )
    return BackupReport(
        url_digest=digest,
        index=index,
        revision=revision,
        age_ms=None if age < 0 else age,
        full_age_ms=None if full_age < 0 else full_age,
        gaps=gaps,
        error=read(length).decode(errors="replace"),
    )


def decode_report(body: bytes) -> MemberReport:
    """
    Decode the body of a REPORT frame.

    @raise ProtocolError: the body is truncated.
    """
    offset = 0

    def read(size: int) -> bytes:
        nonlocal offset
        offset += size
        if offset > len(body):
            raise ProtocolError(f"a report truncated after {len(body)} bytes")
        return body[offset - size : offset]

    role, *numbers = _FIXED.unpack(read(_FIXED.size))
    version = read(read(1)[0]).decode("ascii", "replace")
    url = read(int.from_bytes(read(2), "big")).decode("ascii", "replace")
    links = [_ID.unpack(read(8))[0] for _ in range(read(1)[0])]
    windows = [_WINDOW.unpack(read(16)) for _ in range(read(1)[0])]
    flags = read(1)[0]
    conditions = 0
    if flags & _HAS_CONDITIONS:
        (conditions,) = _CONDITIONS.unpack(read(_CONDITIONS.size))
    (access_digest,) = _DIGEST.unpack(read(_DIGEST.size))
    backup = _decode_backup(read) if flags & _HAS_BACKUP else None
    (time_ms,) = _TIME.unpack(read(_TIME.size))
    if backup is not None and flags & _HAS_BACKUP_NOTICE:
        notice = read(int.from_bytes(read(2), "big")).decode(errors="replace")
        backup = evolve(backup, notice=notice)
    options = [
        (read(read(1)[0]).decode("ascii", "replace"), *_CHECKSUM.unpack(read(4)))
        for _ in range(read(1)[0])
    ]
    history = HistoryReport(*_HISTORY.unpack(read(_HISTORY.size)))
    if backup is not None:
        backup = evolve(backup, history=read(read(1)[0]).decode("ascii", "replace"))
    leader_priority = chosen_term = 0
    if offset < len(body):  # release 0.11.0 omits these if both are 0
        leader_priority, chosen_term = _PRIORITY.unpack(read(_PRIORITY.size))
    count = read(1)[0] if offset < len(body) else 0  # release 0.12.0 ends here
    checksums = [_WINDOW.unpack(read(16)) for _ in range(count)]
    # A role of a later version is unknown here: show the most probable one.
    name = ROLES[role] if role < len(ROLES) else ROLES[0]
    return MemberReport(
        role=name,
        **dict(zip(_NUMBERS, numbers, strict=True)),
        version=version,
        client_url=url,
        links=tuple(links),
        windows=tuple(windows),
        takes_writes=not flags & _TAKES_NO_WRITES,
        syncs_first=not flags & _SYNCS_LATER,
        is_full=bool(flags & _IS_FULL),
        conditions=conditions,
        access_digest=access_digest,
        backup=backup,
        time_ms=time_ms,
        options=tuple(options),
        history=history,
        leader_priority=leader_priority,
        chosen_term=chosen_term,
        checksums=tuple(checksums),
    )
