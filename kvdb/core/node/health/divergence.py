"""
Finds the members whose data differs, by a vote on what they report.

Two things are compared at equal indexes.  The hashes of outcomes
(`kvdb.core.store.rolling_hash`) show faulty memory, a faulty disk or a faulty release.
The checksum of entries (`kvdb.core.store.log_checksum`) shows a disk that has returned
to a snapshot, after which either side may have the last copy of acknowledged writes.

Rules:

* A member stops only if a majority of the voters reports one value at an index, and its
  own differs there.  It never starts again with that data.
* The others raise an alarm that names it, and continue.
* If no value has a majority, it is unknown which member is wrong: all raise an alarm.
* Entries are compared first, because other entries also cause other outcomes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.common.manual import manual_page
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.settings import FRESH_SECONDS
from kvdb.core.node.stops import Stops
from kvdb.core.peer.report import MemberReport
from kvdb.core.store.rolling_hash import MAX_WINDOWS
from kvdb.core.store.store import Store

log = Logger(namespace="kvdb.node")

_CONFLICTS: Final = manual_page("guides/troubleshooting.md", "Conflicting members")
_LAST_COPY: Final = (
    f"It may hold the last copy of acknowledged writes: see {_CONFLICTS}"
)


@define(slots=True, eq=False)
class Divergence(RaftObserver):
    """
    Compares this member's hashes and checksums with those in the others' reports.

    @ivar latest: returns the age and content of a member's report, if it is recent.
    @ivar alarms: the text of each alarm, with the ids of the other members in it.
    @ivar _peer_hashes: by the last index of a window, the others' hashes of it.
    @ivar _peer_checksums: their checksums at those indexes.
    @ivar _undecided_since: by index, since when the outcomes differ without a majority.
    @ivar _undecided_entries: by member, since when and at which index its entries
        differ without a majority.  A new begin of the checksum does not undo that.
    """

    clock: IReactorTime
    store: Store
    raft: RaftState
    stops: Stops
    latest: Callable[[int], tuple[float, MemberReport] | None]
    alarms: dict[str, list[int]] = field(factory=dict)
    _peer_hashes: dict[int, dict[int, int]] = field(factory=dict)
    _peer_checksums: dict[int, dict[int, int]] = field(factory=dict)
    _undecided_since: dict[int, float] = field(factory=dict)
    _undecided_entries: dict[int, tuple[float, int]] = field(factory=dict)

    def received(self, sender: int, report: MemberReport) -> None:
        """Compare the report of the member `sender`, which `latest` now returns."""
        if sender not in self.store.members:
            return
        oldest = self._oldest_compared_index()
        windows = {index: one for index, one in report.windows if index >= oldest}
        for index, window in windows.items():
            self._peer_hashes.setdefault(index, {})[sender] = window
        for index, value in report.checksums:
            if index in windows:
                self._peer_checksums.setdefault(index, {})[sender] = value
        self._compare(windows)
        while len(self._peer_hashes) > MAX_WINDOWS:
            oldest = min(self._peer_hashes)
            del self._peer_hashes[oldest]
            self._peer_checksums.pop(oldest, None)
            self._undecided_since.pop(oldest, None)

    def _oldest_compared_index(self) -> int:
        return min(self._peer_hashes) if len(self._peer_hashes) >= MAX_WINDOWS else 0

    def ticked(self) -> None:
        """
        Forget removed members.  Also compare again, because this member may have
        reached an index only after the others reported it.
        """
        members = self.store.members.keys()
        for alarm, named in list(self.alarms.items()):
            if not members >= set(named):
                del self.alarms[alarm]
        for heard in (*self._peer_hashes.values(), *self._peer_checksums.values()):
            for node in heard.keys() - members:
                del heard[node]
        for node in self._undecided_entries.keys() - members:
            del self._undecided_entries[node]
        self._compare(self._peer_hashes)

    def _compare(self, windows: Iterable[int]) -> None:
        self._compare_entries()
        for index in windows:
            self._compare_outcomes(index)

    def _majority(self, own: int, heard: Mapping[int, int]) -> int | None:
        """Return the value that most voters have, given those `heard` from others."""
        values, voters = {**heard, self.raft.node_id: own}, self.raft.status().voters
        counts = Counter(values[node] for node in values if node in voters)
        return next((v for v, count in counts.items() if 2 * count > len(voters)), None)

    def _compare_entries(self) -> None:
        own_id, now = self.raft.node_id, self.clock.seconds()
        undecided = self._undecided_entries
        for index, heard in sorted(self._reported_checksums().items()):
            own = self.store.log_checksum.at(index)
            others = [node for node in heard if heard[node] != own]
            if own is None or not others:
                continue
            if (agreed := self._majority(own, heard)) is None:
                for node in others:
                    undecided.setdefault(node, (now, index))
            elif agreed != own:
                self.stops.conflicts(
                    f"member {own_id} has applied other entries than the majority up"
                    f" to index {index}, as after a disk was restored from a snapshot."
                    f"  {_LAST_COPY}"
                )
                return
            else:
                self._raise_alarm(
                    f"the entries of member {_names(others)} have diverged from the"
                    f" majority's at index {index}, and it stops.  {_LAST_COPY}",
                    others,
                )
        # The majority may be known at only some of the indexes in a member's report.
        for node in chain.from_iterable(self.alarms.values()):
            undecided.pop(node, None)
        since, index = min(undecided.values(), default=(now, 0))
        if now - since >= FRESH_SECONDS:  # no further report has decided it
            self._raise_alarm(
                f"the entries of members {_names([own_id, *undecided])} have diverged"
                f" at index {index}, and it is unknown which are"
                f" right: start the members that are down, and see {_CONFLICTS}",
                list(undecided),
            )

    def _reported_checksums(self) -> dict[int, dict[int, int]]:
        """Return the checksums in the others' reports, by index and member."""
        reported = {index: {**heard} for index, heard in self._peer_checksums.items()}
        for node in self.store.members:
            if node != self.raft.node_id and (found := self.latest(node)):
                for index, value in found[1].checksums:
                    reported.setdefault(index, {})[node] = value
        return reported

    def _compare_outcomes(self, index: int) -> None:
        own_id, heard = self.raft.node_id, self._peer_hashes[index]
        own = self.store.rolling_hash.hashes.get(index)
        others = [node for node in heard if heard[node] != own]
        if own is None or not others:
            return
        # Nobody is advised to replace a member that may have the last copy of a write.
        entries = self.store.log_checksum.at(index)
        theirs = self._peer_checksums.get(index, {})
        forked = {node for node in theirs if entries not in (None, theirs[node])}
        if forked.issuperset(others):
            return
        if (agreed := self._majority(own, heard)) is None:
            now = self.clock.seconds()
            if now - self._undecided_since.setdefault(index, now) < FRESH_SECONDS:
                return  # further reports may decide it
            self._raise_alarm(
                f"the data of members {_names([own_id, *others])} has"
                f" diverged at index {index}, and it is unknown which is right: check"
                " the data of each (kvdbctl status, kvdbctl fsck), and replace the"
                " wrong one",
                others,
            )
        elif own != agreed:
            right = [node for node in heard if heard[node] == agreed]
            self.stops.diverged(
                f"the data of member {own_id} has diverged from that of"
                f" members {_names(right)} at index {index}: its memory, disk or"
                " release is faulty.  Replace it with a member on a healthy machine"
                f" (kvdbctl member replace {own_id} NEW_PEER_URL)"
            )
        else:
            self._raise_alarm(
                f"the data of member {_names(others)} has diverged from the majority"
                f" at index {index}, and it stops: replace it"
                " (kvdbctl member replace ID)",
                others,
            )

    def _raise_alarm(self, alarm: str, others: list[int]) -> None:
        """
        Record and log `alarm` about the members `others`, unless the same was already
        reported for another index.
        """
        kind = alarm.partition(" at index ")[0]
        if not any(known.startswith(kind) for known in self.alarms):
            self.alarms[alarm] = others
            log.critical("{alarm}", alarm=alarm)


def _names(nodes: Iterable[int]) -> str:
    return ", ".join(str(node) for node in sorted(nodes))
