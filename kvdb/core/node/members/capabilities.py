"""
Tracks which features every member's release supports, so that they may be used.

In a rolling upgrade some members run an earlier release.  They would stop at a command
that they do not know, so it is refused until all members are upgraded.

Rules:

* what the store has recorded all members to know (`kvdb.core.store.releases`) is known
  for good, whoever is down;
* until then each member counts by the protocol version that it last spoke with this
  one.  Before its first connection it counts as an earlier release;
* the exception is `MIN_VERSION`, without which this member serves nothing.  It is
  assumed of members that are down, but never while one is seen to lack it.  Refusing
  that peer is not enough, because a member of 0.12.0 would pass new entries on to it;
* members propose nothing by themselves that is not known to all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from attrs import define, field
from twisted.logger import Logger

from kvdb.core.database import NotCapable, Unavailable
from kvdb.core.node.explanations import NOT_ADDED, RETRY
from kvdb.core.node.raft_state import RaftObserver
from kvdb.core.peer.handshake import WAYS_UP
from kvdb.core.raft.messages import Entry
from kvdb.core.store.commands import Command
from kvdb.core.store.releases import (
    FOUNDING_FORMAT,
    MIN_VERSION,
    NEWEST_STORED_VERSION,
    since,
)
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import STORE_FORMAT

log = Logger(namespace="kvdb.node")

NOT_UPGRADED: Final = "not available until all members are upgraded"
"""The phrase in errors and warnings about a feature that cannot be used because some
member runs an earlier release."""

MEETING_SECONDS: Final = 5.0
"""
The seconds after its start in which a member with data of an old format waits to meet
the others.  One with too old a release dials it at least twice in that time.
"""


@define(slots=True, eq=False)
class Capabilities(RaftObserver):
    """
    Refuses a command if some member runs an earlier release of kvdb that cannot apply
    it, as happens during a rolling upgrade.

    @ivar versions: returns the peer protocol version last negotiated with each other
        member.
    @ivar now: returns the time in seconds.
    """

    node_id: int
    store: Store
    versions: Callable[[], Mapping[int, int]]
    now: Callable[[], float]
    _started_at: float = field(init=False)
    _recorded_version: int = field(init=False)
    _is_new_cluster: bool = field(init=False)  # still in `FOUNDING_FORMAT`

    def __attrs_post_init__(self) -> None:
        self._started_at = self.now()
        self._recorded_version = self._version()
        store = self.store
        self._is_new_cluster = (
            store.format_version == FOUNDING_FORMAT and store.id_rotation > 0
        )

    def _version(self) -> int:
        """
        The peer protocol version that, according to the store, all members speak.
        While this member has no data, it is the newest version that a store can
        record.
        """
        return self.store.known_version if self.store.members else NEWEST_STORED_VERSION

    def has(self, version: int) -> bool:
        """
        Whether all members are known to speak peer protocol `version` or a later one.
        """
        if not self.store.members:
            return False  # it is joining a cluster that it does not know yet
        if self.store.known_version >= version or not self._members_below(version):
            return True
        if version > MIN_VERSION or self.has_met_earlier_than(version):
            return False
        return self._is_new_cluster or self.has_waited

    def has_old_format(self) -> bool:
        """Whether the store must not be raised to `MIN_VERSION` for now."""
        return bool(self.store.members) and not self.has(MIN_VERSION)

    @property
    def has_waited(self) -> bool:
        """Whether this member has run with data for `MEETING_SECONDS`."""
        return self.now() >= self._started_at + MEETING_SECONDS

    def has_met_earlier_than(self, version: int) -> bool:
        """
        Whether some other member spoke a peer protocol version below `version` when it
        last connected to this one.
        """
        return any(self._members_below(version).values())

    def _members_below(self, version: int) -> dict[int, int]:
        """
        The members that are not known to speak peer protocol `version`, each with the
        version that it does speak, or 0 if it has not connected yet.
        """
        versions = self.versions()
        others = [node for node in self.store.members if node != self.node_id]
        # Between a member's removal and its successor's addition, its process still has
        # to come back, with whichever release it has.
        others += [n for n, one in self.store.replacements.items() if not one.successor]
        return {n: versions.get(n, 0) for n in others if versions.get(n, 0) < version}

    def check(self, command: Command) -> None:
        """
        Check that every member's release can apply `command`.

        @raise NotCapable: a member runs, or may run, a release that cannot apply
            `command`.
        @raise Unavailable: this member is still joining a cluster, or waits to meet the
            others.
        """
        self.require(max(since(command), MIN_VERSION))

    def require(self, version: int) -> None:
        """
        Check that all members speak peer protocol `version` or a later one.

        @raise NotCapable: a member runs, or may run, an earlier release.
        @raise Unavailable: this member is still joining a cluster, or waits to meet the
            others.
        """
        if self.has(version):
            return
        if not self.store.members:
            raise Unavailable(NOT_ADDED, RETRY)
        why = _explain(self._members_below(version), version)
        if self.has_met_earlier_than(MIN_VERSION):
            raise NotCapable(f"writes are {NOT_UPGRADED}: {why}", f"{WAYS_UP}.")
        if version <= MIN_VERSION:
            raise Unavailable(f"the data's format is about to be raised: {why}", RETRY)
        raise NotCapable(
            f"{NOT_UPGRADED}: {why}",
            "Start these members with this member's release, then retry.",
        )

    def warnings(self) -> Iterator[str]:
        """Yield a warning if features are off until some member runs this release."""
        newest, members = NEWEST_STORED_VERSION, self.store.members
        if not members or self.has(newest):
            return
        lacking = self._members_below(newest)
        why = _explain(lacking, newest)
        if self.has_met_earlier_than(MIN_VERSION):
            yield f"writes are {NOT_UPGRADED}: {why}.  {WAYS_UP}"
        elif self.has(MIN_VERSION):
            ways_on = "Start each such member with this release"
            # A member that runs an earlier release may be held back on purpose, and its
            # removal would end the way back to that release.
            if self.has_met_earlier_than(newest):
                ways_on += ", once you no longer need to go back to the earlier one"
            else:
                ways_on += ", or remove it (kvdbctl member remove ID)"
            yield f"what this release adds is {NOT_UPGRADED}: {why}.  {ways_on}"

    def ticked(self) -> None:
        if not self.store.members:  # the others may not know of this member yet
            self._started_at = self.now()

    def applied(self, entries: Sequence[Entry], commands: int) -> None:
        if (
            self._recorded_version == NEWEST_STORED_VERSION
            and self.store.format_version == STORE_FORMAT
        ):
            return
        recorded = self._version()
        if (
            recorded == NEWEST_STORED_VERSION > self._recorded_version
            and not self._is_new_cluster
        ):
            log.info(
                "all members are upgraded: what this release adds is available, and"
                " earlier releases cannot read the data any more"
            )
        if recorded > self._recorded_version:
            # Put the new format on disk, so that an earlier release refuses the store
            # when it opens it.
            self.store.engine.begin_flush()
        self._recorded_version = recorded


def _explain(lacking: Mapping[int, int], version: int) -> str:
    """
    Describe for an operator which members do not speak peer protocol `version`.

    @param lacking: the version that each such member speaks, or 0 if it is unknown.
    """
    parts = []
    for spoken in sorted(set(lacking.values()), reverse=True):
        nodes = [str(node) for node in sorted(lacking) if lacking[node] == spoken]
        several = len(nodes) > 1
        who = f"members {', '.join(nodes)}" if several else f"member {nodes[0]}"
        if spoken:
            parts.append(
                f"{who} {'run' if several else 'runs'} an earlier release (peer"
                f" protocol {spoken}, this requires {version})"
            )
        else:
            parts.append(
                f"{who} {'have' if several else 'has'} not been connected since this"
                " one was started"
            )
    return "; ".join(parts)
