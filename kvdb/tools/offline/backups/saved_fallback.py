"""
Restores a full backup that was saved by hand when the chain around it is unreadable.

Rule: such a backup may come from a copy of the cluster.  So it stands in only for the
very state that it holds, and only if the chain cannot supply that state.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvdb.core.backup.catalog import Catalog, Period
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.storage.interface import MissingKey
from kvdb.tools.offline.backups.replay import Replay


def load_saved(
    replay: Replay,
    catalog: Catalog,
    periods: Sequence[Period],
    revision: int | None,
    index: int | None,
    failure: BadBackup | MissingKey,
) -> str:
    """
    Load a full backup that was saved by hand at `revision`, at the log index `index`,
    or else at the end of the backup.  Return a warning for the user.

    @param periods: the periods of `catalog`, at least up to that state.
    @param failure: why the chain does not lead to that state.
    @raise BadBackup, MissingKey: there is no such backup that can be read.  This is
        `failure`, with the revision of an earlier backup that was saved by hand.
    """
    saved = [
        full
        for full in catalog.fulls
        if full.is_saved_by_hand
        and (revision is None or full.revision <= revision)
        and (index is None or full.last <= index)
    ]
    if any(period.forks for period in periods):
        raise failure  # nothing shows which branch a saved backup belongs to
    if revision is None and index is None and not periods[-1].missing:
        index = periods[-1].last
    for full in reversed(saved):
        if full.revision != revision and full.last != index:
            raise type(failure)(
                f"{failure}.  For the state that `snapshot save` has stored, pass"
                f" --revision {full.revision}"
            ) from failure
        try:
            replay.load(full)
        except (BadBackup, MissingKey):
            continue
        cause = str(failure).partition(".  ")[0]  # without its remedy
        return (
            f"using {full.name}, which was saved by hand.  Another object cannot be"
            f" read ({cause})"
        )
    raise failure
