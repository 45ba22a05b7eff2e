"""The commands of docs/guides/backup.md work when typed in order."""

from __future__ import annotations

from tests.end_to_end.typed_pages import type_page
from tests.support.console_docs import Shell


def test_backup_restore_and_recovery(shell: Shell) -> None:
    type_page(shell, "docs/guides/backup.md")
