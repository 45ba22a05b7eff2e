"""
Finds the forks among the objects of one history.

Two copies of a cluster may write to one history until one of them notices the other,
and moves to a history of its own.  Their objects then form branches::

    full -- segment -- segment -+- segment -- segment
                                +- segment

A deposed leader leaves the same picture, but with the same entries in both branches.
To tell the cases apart, one segment is read for each dead end.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from attrs import frozen

from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.link import chain_of, next_link
from kvdb.core.backup.names import Full, Segment
from kvdb.core.backup.segment import decode_segment
from kvdb.core.backup.storage.interface import MissingKey, MissingObject, Storage

_State = tuple[int, str]
"""An index of the log, and the link there."""


@frozen(slots=True)
class Fork:
    """
    A place from which two copies of a cluster have written different entries.

    @ivar index: the last entry that is known to be common to both.
    @ivar revision: the revision there; 0 if unknown.
    @ivar branches: the name and the last revision of each branch.
    """

    index: int
    revision: int
    branches: tuple[tuple[str, int], ...]


@frozen(slots=True)
class _Run:
    """Objects that lead from the state `start` to that of the first of them."""

    objects: Sequence[Full | Segment]
    start: _State

    @property
    def tip(self) -> Full | Segment:
        return self.objects[0]


def branch_name(link: str) -> str:
    """Return the name by which users choose the branch that contains `link`."""
    return link[:4] + link[-8:]


def split(
    storage: Storage, objects: Iterable[Full | Segment], branch: str = ""
) -> tuple[set[Full | Segment], list[Fork]]:
    """
    Follow one branch through `objects`, and return the objects of all other branches,
    and the forks.

    @param branch: the name of the branch to follow; by default the longest.
    @raise BadBackup: there is no such branch.
    """
    ending: dict[_State, list[Full | Segment]] = defaultdict(list)
    for one in objects:
        if one.link:
            ending[one.last, one.link].append(one)
    tips = sorted(ending, reverse=True)
    if branch:
        named = [state for state in tips if branch_name(state[1]) == branch]
        if not named:
            raise BadBackup(f"{storage.url} has no branch {branch}")
        tips.insert(0, named[0])
    followed: list[_Run] = []
    others: set[Full | Segment] = set()
    forks: list[Fork] = []
    is_followed: dict[_State, bool] = {}
    for tip in tips:
        if tip in is_followed:
            continue
        run, states = _run_to(tip, ending, is_followed)
        rival = next((one for one in followed if _differ(storage, one, run)), None)
        if rival is not None:
            ends = [(branch_name(r.tip.link), r.tip.revision) for r in (rival, run)]
            is_joined = run.start in is_followed
            common = run.start[0] if is_joined else min(run.start, rival.start)[0]
            revision = ending[run.start][0].revision if is_joined else 0
            forks.append(Fork(common, revision, tuple(ends)))
        follows = rival is None and is_followed.get(run.start, True)
        is_followed |= dict.fromkeys(states, follows)
        if follows:
            followed.append(run)
        else:
            others.update(run.objects)
    return others, forks


def _run_to(
    tip: _State,
    ending: Mapping[_State, Sequence[Full | Segment]],
    known: Mapping[_State, bool],
) -> tuple[_Run, list[_State]]:
    """Walk back from `tip` to a hole or a `known` state, and return what was passed."""
    objects: list[Full | Segment] = []
    states, state = [], tip
    while state in ending and state not in known:
        states.append(state)
        objects += ending[state]
        segments = [one for one in ending[state] if isinstance(one, Segment)]
        if not segments:
            break
        longest = min(segments, key=lambda one: one.first)
        state = longest.first - 1, longest.parent
    return _Run(objects, state), states


def _differ(storage: Storage, one: _Run, other: _Run) -> bool:
    """Whether two runs have different entries at the same index."""
    short, long = sorted([one, other], key=lambda run: run.tip.last)
    index, link = short.tip.last, short.tip.link
    if index < long.start[0]:
        return False
    if chain_of(link) != chain_of(long.tip.link):
        # A cluster begins a new chain only at or after the end of its old one.
        return index > long.start[0]
    if index == long.start[0]:
        return link != long.start[1]
    for found in long.objects:
        if found.last == index:
            return found.link != link
        if isinstance(found, Segment) and found.first <= index < found.last:
            try:
                entries = decode_segment(None, found, storage.get(found.name))
            except MissingKey:
                return False  # whoever can restore has the key, and checks it then
            except (BadBackup, MissingObject):
                return True  # nothing shows that they agree
            return next_link(found.parent, entries[: index + 1 - found.first]) != link
    return True
