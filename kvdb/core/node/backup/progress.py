"""
What a member knows about the progress of its cluster's continuous backup.

The leader learns it from its own uploads (`kvdb.core.node.backup.shipper`), and the
other members from the leader's reports.  Every member uses it for its status and
warnings, and to keep the log entries that it would have to ship if it became the
leader.

Rule: ages cross the network, not times, so that the members' clocks need not agree.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.names.warnings import WarningName
from kvdb.core.database import BackupStatus
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.peer.report import BackupReport, MemberReport
from kvdb.core.store.store import Store

OLD_SECONDS: Final = 60.0
"""By how many seconds the backup's age may exceed `--backup-interval` before a member
warns of it."""

WITNESS_ENTRIES: Final = 64
"""How many shipped entries stay in the log, and are searched for one with data.  By
that entry a new leader recognizes its cluster's backup (`kvdb.core.backup.link`)."""


def url_digest(url: str, recipients: Iterable[str] = ()) -> int:
    """The number by which members compare `--backup-url` and `--backup-recipient`."""
    parts = url.removeprefix("file://").rstrip("/"), *sorted(recipients)
    text = "\n".join(parts).encode(errors="replace")
    return int.from_bytes(hashlib.sha256(text).digest()[:8], "big")


@define(slots=True, eq=False)
class BackupProgress(RaftObserver):
    """
    The state of continuous backup as one member knows it.  Times are those of the
    member's monotonic clock.

    @ivar latest_report: returns the age and the content of a member's recent report.
    @ivar index: the last log entry that can be restored; 0 if unknown.
    @ivar revision: the newest revision that can be restored; 0 if unknown.
    @ivar complete_at: the last time at which the backup is known to have held every
        change; None if unknown.
    @ivar full_at: when the newest full backup was started; None if unknown.
    @ivar gaps: the number of gaps between the retained chains.
    @ivar error: why the leader's last attempt failed; empty if it succeeded.
    @ivar history: the name of the history that the cluster writes; empty if unknown.
    @ivar notice: a warning about what the storage holds; empty if there is none.
    @ivar is_unshared: whether this member, on becoming the leader, did not find what an
        earlier leader had stored at the same URL.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    raft: RaftState
    latest_report: Callable[[int], tuple[float, MemberReport] | None]
    index: int = 0
    revision: int = 0
    complete_at: float | None = None
    full_at: float | None = None
    gaps: int = 0
    error: str = ""
    is_unshared: bool = False
    notice: str = ""
    history: str = ""
    _digest: int | None = field(init=False)
    _started_at: float = field(init=False)

    def __attrs_post_init__(self) -> None:
        url = self.settings.backup_url
        recipients = self.settings.backup_recipients
        self._digest = url_digest(url, recipients) if url else None
        self._started_at = self.clock.seconds()

    @property
    def is_on(self) -> bool:
        """Whether this member has a `--backup-url`."""
        return self._digest is not None

    def shipped_index(self) -> int | None:
        """The last log entry that the backup no longer needs; None if backup is off."""
        return max(self.index - WITNESS_ENTRIES, 0) if self.is_on else None

    def ticked(self) -> None:
        """Adopt the progress that the leader has reported."""
        if not self.is_on:
            return
        for member, age, report in self._other_reports():
            is_leader = member == self.raft.leader
            if report is None or report.url_digest != self._digest:
                if is_leader:
                    self.error = ""  # it was that of an earlier leader
                continue
            if report.history and (is_leader or not self.history):
                self.history = report.history
            if is_leader:
                self.error, self.notice = report.error, report.notice
                if report.notice and report.age_ms is None:  # the backups have vanished
                    self.complete_at, self.full_at, self.revision = None, None, 0
            # A member that has restarted may learn from anyone, since the leader may
            # have restarted too, and be unable to reach the storage.
            if report.age_ms is not None and (is_leader or not self.index):
                sent_at = self.clock.seconds() - age
                self.index, self.revision = report.index, report.revision
                self.complete_at = sent_at - report.age_ms / 1000
                self.gaps = report.gaps
                if report.full_age_ms is not None:
                    self.full_at = sent_at - report.full_age_ms / 1000

    def _other_reports(self) -> Iterator[tuple[int, float, BackupReport | None]]:
        """Yield each other member's id, and its recent report's age and backup part."""
        for member in sorted(self.store.members.keys() - {self.raft.node_id}):
            if found := self.latest_report(member):
                yield member, found[0], found[1].backup

    def members_agree(self) -> bool:
        """Whether all members that report a backup have the same URL and keys."""
        return all(
            report is None or report.url_digest == self._digest
            for _, _, report in self._other_reports()
        )

    def _age(self, since: float | None) -> float | None:
        if since is None:
            return None
        return round(max(0.0, self.clock.seconds() - since), 3)

    def full_age(self) -> float | None:
        """The age of the newest full backup in seconds; None if unknown."""
        return self._age(self.full_at)

    def report(self) -> BackupReport | None:
        """The backup's part of this member's report; None if backup is off."""
        if self._digest is None:
            return None
        age, full_age = self._age(self.complete_at), self.full_age()
        return BackupReport(
            url_digest=self._digest,
            index=self.index,
            revision=self.revision,
            age_ms=None if age is None else round(age * 1000),
            full_age_ms=None if full_age is None else round(full_age * 1000),
            gaps=self.gaps,
            error=self.error,
            notice=self.notice,
            history=self.history,
        )

    def status(self) -> BackupStatus | None:
        """The backup's part of this member's status; None if backup is off."""
        if not self.is_on:
            return None
        return BackupStatus(
            url=self.settings.backup_url,
            age_seconds=self._age(self.complete_at),
            revision=self.revision,
            full_age_seconds=self.full_age(),
            gaps=self.gaps,
            error=self.error or None,
            warning=next(self._other_warnings(), None),
            history=self.history or None,
            encrypted=bool(self.settings.backup_recipients),
        )

    def unprotected_seconds(self) -> float:
        """The backup's age, or the time since this member's start if it knows none."""
        since = self._started_at if self.complete_at is None else self.complete_at
        return max(0.0, self.clock.seconds() - since)

    def warnings(self) -> Iterator[str]:
        """Yield a sentence for each problem of continuous backup."""
        if self.error:
            yield (
                f"continuous backup fails: {self.error}.  Check the storage, and the"
                " leader's access to it"
            )
        yield from self._other_warnings()

    def _other_warnings(self) -> Iterator[str]:
        yield from self._option_warnings()
        if not self.is_on:
            return
        settings, seconds = self.settings, self.unprotected_seconds()
        if self.notice:
            yield self.notice
        if seconds > settings.backup_interval + OLD_SECONDS:
            yield WarningName.BACKUP_OVERDUE.of(
                f"no backup to {settings.backup_url} has been completed for"
                f" {seconds:.0f} seconds: check the storage and the leader's log"
            )
        if self.is_unshared and self.raft.leading:
            yield (
                f"{settings.backup_url} lacked what an earlier leader had stored there."
                "  If each machine has its own directory, each holds only the periods"
                " in which its member was the leader: use storage that all members"
                " share"
            )

    def _option_warnings(self) -> Iterator[str]:
        """Warn of members whose `--backup-url` differs from this member's."""
        digests = {
            member: None if report is None else report.url_digest
            for member, _, report in self._other_reports()
        }
        digests[self.raft.node_id] = self._digest
        if len(set(digests.values())) == 1:
            return
        advice = "give all members the same --backup-url"
        lacking = sorted(member for member in digests if digests[member] is None)
        if self.raft.leader in lacking:
            yield (
                f"nothing is backed up, because the leader, member {self.raft.leader},"
                f" has no --backup-url: {advice}"
            )
        elif lacking:
            yield (
                "continuous backup stops if a member without --backup-url"
                f" ({', '.join(map(str, lacking))}) becomes the leader: {advice}"
            )
        if len(set(digests.values()) - {None}) > 1:
            yield (
                "the members have different backup URLs, so each place holds only the"
                f" periods in which its member was the leader: {advice}.  Or they"
                " differ in --backup-recipient, which must be the same too"
            )
