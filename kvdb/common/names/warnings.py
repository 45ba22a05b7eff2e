"""The names of the warnings in a member's status."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum


class WarningName(StrEnum):
    """An item of `warning_names` in the status."""

    NOT_ADDED = "not-added"
    SLOW_WRITES = "slow-writes"
    EVEN_VOTERS = "even-voters"
    UNSYNCED_WRITES = "unsynced-writes"
    SYNC_MODES_DIFFER = "sync-modes-differ"
    ACCESS_FILES_DIFFER = "access-files-differ"
    OPTIONS_DIFFER = "options-differ"
    NOT_UPGRADED = "not-upgraded"
    PEER_URL_CHANGED = "peer-url-changed"
    MEMBER_REFUSED = "member-refused"
    MEMBER_REPLACED = "member-replaced"
    OTHER_CLUSTER = "other-cluster"
    LOST_MEMBER_RETURNED = "lost-member-returned"
    BACKUP = "backup"
    BACKUP_OVERDUE = "backup-overdue"
    NIGHTLY_BACKUP = "nightly-backup"
    BROKEN_LINK = "broken-link"
    CLOCK_SKEW = "clock-skew"
    SHORT_HISTORY = "short-history"
    POOL_NEARLY_FULL = "pool-nearly-full"
    NO_ACCESS_CONTROL = "no-access-control"
    NO_ENCRYPTION = "no-encryption"
    NO_PEER_AUTHENTICATION = "no-peer-authentication"
    PEER_TLS_UNUSED = "peer-tls-unused"
    CERTIFICATE = "certificate"
    CERTIFICATE_EXPIRY = "certificate-expiry"
    UNREACHABLE_PEER_URL = "unreachable-peer-url"
    INVALID_ACCESS_FILE = "invalid-access-file"
    LOW_RESOURCES = "low-resources"
    AUDIT_LINES_LOST = "audit-lines-lost"
    DATA_MOVED_ASIDE = "data-moved-aside"
    OUTDATED_CLUSTER_OPTION = "outdated-cluster-option"
    OTHER = "other"

    def of(self, text: str) -> NamedWarning:
        """Return the warning `text` with this name, unless it has one already."""
        if isinstance(text, NamedWarning):
            return text
        warning = NamedWarning(text)
        warning.name = self
        return warning

    def of_all(self, texts: Iterable[str]) -> Iterator[NamedWarning]:
        """Apply `of` to each of `texts`."""
        return map(self.of, texts)


class NamedWarning(str):
    """The text of a warning, which also knows its name."""

    name: WarningName
