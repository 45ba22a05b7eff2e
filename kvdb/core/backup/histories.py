"""
The histories in the place of a continuous backup, and the choice between them.

A *history* is what one cluster has backed up.  A restored cluster, and a copy of a
cluster that has parted from the original, each begin a new one::

    kvdb-backup.json         the layout's version, and the cluster that took the place
    histories/NAME           the other histories that NAME's cluster has seen
    histories/NAME.NOTICE    something that operators must learn of; see `Notice`
    NAME/                    the history: its owner, full backups and segments

The history that was begun in layout 1 stays at the top of the place, and its name is
its cluster's id.

Rule: no clock decides which history is the latest.  One history succeeds another if its
cluster has seen the other, and the other's cluster has never seen it.  Times only make
a choice more cautious.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from typing import Final

from attrs import define, field, frozen

from kvdb.common.escaping import shell_word
from kvdb.common.recorded_times import exact_utc
from kvdb.core.backup.catalog import Catalog, Period, list_fulls, read_marker
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.names import HISTORIES, HISTORY_NAME, OLDEST_MARKER, Full
from kvdb.core.backup.owner import read_owner
from kvdb.core.backup.storage.interface import MissingObject, Storage

_FORK_MARK: Final = "fork"
_CLUSTER_ID_DIGITS: Final = 16


class Notice(Enum):
    """
    An event of which the members warn, until an operator removes the notice's object.

    @cvar LOST: the history was begun, or begun again, because the backups had vanished.
    @cvar FORKED: the history was begun because a copy of the cluster wrote to another.
    @cvar SHARED: a copy of the cluster has left this history.
    @cvar PLAIN: a release up to 0.12.0 has continued an encrypted backup without
        encryption.  The history takes only encrypted objects while this notice exists.
    """

    LOST = "lost"
    FORKED = "forked"
    SHARED = "shared"
    PLAIN = "plain"

    def object_name(self, history: str) -> str:
        """The name of the object that attaches this notice to `history`."""
        return f"{HISTORIES}/{history}.{self.value}"


@frozen(slots=True)
class Folder:
    """Implements `Storage` on the objects of `place` below `prefix`."""

    place: Storage
    prefix: str

    @property
    def url(self) -> str:
        return f"{self.place.url}/{self.prefix}".rstrip("/")

    def put(self, name: str, data: bytes) -> None:
        self.place.put(self.prefix + name, data)

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        self.place.put_stream(self.prefix + name, pieces)

    def get(self, name: str) -> bytes:
        return self.place.get(self.prefix + name)

    def stream(self, name: str) -> Iterator[bytes]:
        return self.place.stream(self.prefix + name)

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        prefix = self.prefix
        for name, size in self.place.list(prefix + folder, after and prefix + after):
            yield name.removeprefix(prefix), size

    def delete(self, names: Sequence[str]) -> None:
        self.place.delete([self.prefix + name for name in names])


@frozen(slots=True)
class Selection(Folder):
    """
    A whole place, in which the user has named a history as in `URL#HISTORY`.

    @ivar wanted: the name of the history, perhaps with a dot and the name of a branch.
    """

    wanted: str


@frozen(slots=True)
class History:
    """
    One history of a place.

    @ivar name: empty if the place has layout 1, or is itself a history's folder.
    @ivar seen: the histories that existed while its cluster was backing up.
    @ivar is_fork: whether its cluster has parted from a copy of itself.
    @ivar fulls: its full backups, oldest first.
    """

    name: str
    storage: Storage
    seen: frozenset[str]
    is_fork: bool
    fulls: Sequence[Full]

    def succeeds(self, other: History) -> bool:
        """Whether this history has taken over from `other`, which had ended."""
        is_later = other.name in self.seen and self.name not in other.seen
        return is_later and not self.is_fork


def list_entries(place: Storage) -> frozenset[str]:
    """Return the names of the objects that register histories and their notices."""
    return frozenset(name for name, _ in place.list(HISTORIES))


def history_names(entries: Iterable[str]) -> frozenset[str]:
    """Return the names of the histories that `entries` register."""
    names = (one.removeprefix(f"{HISTORIES}/") for one in entries)
    return frozenset(name for name in names if re.fullmatch(HISTORY_NAME, name))


def folder_of(place: Storage, name: str) -> Storage:
    """Return the storage with the objects of the history `name`."""
    return Folder(place, f"{name}/") if "-" in name else place


def register(place: Storage, name: str, seen: Iterable[str], is_fork: bool) -> None:
    """Create or replace the entry of the history `name`."""
    words = sorted(set(seen) - {name}) + ([_FORK_MARK] if is_fork else [])
    place.put(f"{HISTORIES}/{name}", "\n".join([name, *words, ""]).encode())


def read_history(place: Storage, name: str) -> History:
    """Read the entry of the history `name`, and list its full backups."""
    try:
        words = set(place.get(f"{HISTORIES}/{name}").decode(errors="replace").split())
    except MissingObject:
        words = set()
    storage, seen = folder_of(place, name), frozenset(words - {name, _FORK_MARK})
    return History(name, storage, seen, _FORK_MARK in words, list_fulls(storage))


def read_histories(place: Storage) -> list[History]:
    """
    Return the histories that have a full backup, in the order in which they began.  If
    there is none, return one without backups, so that its reader can say what is lost.
    """
    read_owner(place)  # refuses a later layout
    names = sorted(history_names(list_entries(place)))
    found = [read_history(place, name) for name in names]
    if not any(one.storage is place for one in found):
        found.append(History("", place, frozenset(), False, list_fulls(place)))
    filled = [one for one in found if one.fulls]
    return sorted(filled, key=lambda one: one.fulls[0].time_ms) or found[:1]


def named_histories(place: Storage) -> tuple[list[History], str]:
    """
    Return the history and the branch that the user has named, or else all histories.

    @raise BadBackup: the named history does not exist.
    """
    found = read_histories(place)
    if not isinstance(place, Selection):
        return found, ""
    name, _, branch = place.wanted.partition(".")
    named = [one for one in found if one.name == name]
    if not named:
        raise BadBackup(
            f"{place.url} has no history {name}: `kvdbctl snapshot list` shows them"
        )
    return named, branch


def choose_history(
    place: Storage,
    revision: int | None = None,
    time_ms: int | None = None,
    own: str = "",
) -> tuple[History, str, list[str]]:
    """
    Choose the history with the state at `revision` or at `time_ms`, or else with the
    newest state.  Return it, the branch that the user named, and the other histories.

    @param own: the history, or else the id, of the cluster for which the state is
        wanted.  Another history is then chosen only for a state from before it began.
    @raise BadBackup: the choice is unclear; the message says how to make it.
    """
    found, branch = named_histories(place)
    if len(found) == 1:
        return found[0], branch, []
    search = _Search(revision, time_ms)
    fitting = search.candidates(found, own)
    if len(fitting) > 1:
        choices = "; ".join(
            f"{selector(place, one.name)} ({search.describe(one)})" for one in fitting
        )
        raise BadBackup(
            f"{place.url} has {len(fitting)} histories that may be meant, because"
            f" several clusters have written to it.  Use one of these as the URL:"
            f" {choices}.  `kvdbctl status` shows the history of a running cluster"
        )
    [chosen] = fitting
    if time_ms is not None:
        _check_not_pruned(place, chosen, found, search, time_ms)
    return chosen, branch, [one.name for one in found if one is not chosen]


@define(slots=True)
class _Search:
    """The search for the history with `revision`, `time_ms`, or the newest state."""

    revision: int | None
    time_ms: int | None
    _periods: dict[str, list[Period]] = field(factory=dict)

    def candidates(self, found: list[History], own: str) -> list[History]:
        """Return those of `found` that may be meant; see `choose_history`."""
        cluster = own[:_CLUSTER_ID_DIGITS]
        mine = [one for one in found if own and one.name == own] or [
            one for one in found if own and one.name.startswith(cluster)
        ]
        if fitting := [one for one in mine if self.surely_fits(one)]:
            return fitting
        if any(map(_was_pruned, mine)):
            # The cluster may have been running then, beside a drill that has the state.
            found = [h for h in found if any(h is m or m.succeeds(h) for m in mine)]
        fitting = [one for one in found if self.fits(one)]
        if fitting and self.revision is not None:
            return fitting
        if not fitting and mine:
            return mine
        if not fitting and self.time_ms is not None:
            return found[:1]  # its reader says that the backup begins later
        fitting = fitting or found
        return [
            one
            for one in fitting
            if not any(new.succeeds(one) for new in fitting) or self.goes_on(one)
        ] or fitting

    def surely_fits(self, history: History) -> bool:
        """Whether `history` has the revision, or begins at or before the time."""
        if self.revision is not None:
            return _has_revision(history, self.revision)
        return self.time_ms is None or history.fulls[0].time_ms <= self.time_ms

    def fits(self, history: History) -> bool:
        """Like `surely_fits`, but allow for a first full backup with a clock ahead."""
        return self.surely_fits(history) or (
            self.time_ms is not None and min(self._times(history)) <= self.time_ms
        )

    def goes_on(self, history: History) -> bool:
        """Whether `history` has an object from after the wanted time."""
        return self.time_ms is not None and max(self._times(history)) > self.time_ms

    def describe(self, history: History) -> str:
        """Tell the user which times and revisions `history` spans."""
        first, last = history.fulls[0], self.periods(history)[-1]
        return (
            f"from {exact_utc(first.time_ms)} to {exact_utc(last.end_ms)}, revisions"
            f" {first.revision} to {last.revision}"
        )

    def periods(self, history: History) -> list[Period]:
        """Return all periods of `history`, which are listed only once."""
        if history.name not in self._periods:
            self._periods[history.name] = Catalog.read(history.storage).periods()
        return self._periods[history.name]

    def _times(self, history: History) -> Iterator[int]:
        for period in self.periods(history):
            yield from (one.time_ms for one in period.fulls)
            yield from (one.time_ms for one in period.segments)


def selector(place: Storage, name: str, branch: str = "") -> str:
    """Return the URL that names a history or a branch of it, quoted for a shell."""
    return shell_word(f"{place.url}#{name}{branch and '.'}{branch}")


def _was_pruned(history: History) -> bool:
    return read_marker(history.storage, OLDEST_MARKER) is not None


def _check_not_pruned(
    place: Storage,
    chosen: History,
    found: Iterable[History],
    search: _Search,
    time_ms: int,
) -> None:
    """Refuse a time after the end of `chosen` that another history may have covered."""
    for other in found:
        if other is chosen or search.fits(other) or not _was_pruned(other):
            continue
        if search.periods(chosen)[-1].end_ms < time_ms:
            raise BadBackup(
                f"{place.url}: the history {chosen.name} ends before that time, and the"
                f" history {other.name} was pruned beyond it.  `kvdbctl snapshot list`"
                " shows what can be restored.  For the last state of the former, use"
                f" the URL {selector(place, chosen.name)}"
            )


def _has_revision(history: History, revision: int) -> bool:
    first, last = history.fulls[0], history.fulls[-1]
    if revision <= last.revision:
        return revision >= first.revision
    catalog = Catalog.read(history.storage)
    periods = catalog.periods(catalog.newest_base())
    return any(revision <= one.revision for one in periods)
