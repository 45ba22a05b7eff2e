"""
Names and reports the data that a member with `--rejoin` has moved aside.

Rule: only a person deletes such a copy, because no member can prove that the cluster
has all of its writes.  After disks were restored from snapshots, even an entry with the
same index and term can have other contents.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from datetime import UTC, datetime

from twisted.logger import Logger

from kvdb.common.escaping import shell_word
from kvdb.common.manual import manual_page
from kvdb.core.wal import aside
from kvdb.server.host import Host

log = Logger(namespace="kvdb.server")


def label_copies(host: Host, data_dir: str) -> None:
    """Call `kvdb.core.wal.aside.label_copies` with today's date."""
    today = datetime.fromtimestamp(host.time_of_day(), UTC)
    aside.label_copies(host.filesystem, data_dir, f"{today:%Y%m%d}")


class Copies:
    """The copies in the data directory `data_dir` of a running member."""

    def __init__(self, host: Host, data_dir: str) -> None:
        self._filesystem = host.filesystem
        self._data_dir = data_dir
        self._paths = aside.own_copies(host.filesystem, data_dir)

    def forget_deleted(self) -> None:
        """Stop reporting the copies that a person has deleted."""
        if self._paths:
            present = aside.own_copies(self._filesystem, self._data_dir)
            for path in sorted({*self._paths} - {*present}):
                log.info("the kept copy {path} is gone", path=path)
            self._paths = present

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each copy."""
        page = manual_page("guides/troubleshooting.md", "Kept copies")
        for path in self._paths:
            word = shell_word(path)
            # Where the log or the store is a volume, a copy has only that part.
            is_part = os.path.basename(os.path.dirname(path)) in aside.PARTS
            save = (
                f"join its parts for kvdbctl export --from (see {page})"
                if is_part
                else f"run kvdbctl export --from {word} (if it is corrupt, see {page})"
            )
            yield (
                f"{path} is data that was moved aside, which may hold writes that the"
                f" cluster lacks.  To save its keys, {save}.  Then check the disk, and"
                f" run rm -r {word}"
            )
