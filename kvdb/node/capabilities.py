"""
What all members can apply, so that this release may use it.

In a rolling upgrade some members run an earlier release.  They would stop at a command
that they do not know, so it is refused until all members are upgraded.

Rules:

* what the store has recorded all members to know (`kvdb.store.releases`) is known for
  good, whoever is down.  Only the format in which a cluster is founded is an
  assumption, which a founder with an earlier release refutes;
* until then each member counts by the protocol version that it last spoke with this
  one.  Before its first connection it counts as an earlier release;
* members propose nothing by themselves that is not known to all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from attrs import define, field
from twisted.logger import Logger

from kvdb.database import NotCapable, Unavailable
from kvdb.node.explanations import NOT_ADDED, RETRY
from kvdb.node.pump import PumpObserver
from kvdb.store.commands import Command, Compact
from kvdb.store.releases import FOUNDING_FORMAT, MAX_VERSION, STRICT_COMPACTION, since
from kvdb.store.store import Store
from kvdb.store.store_state import STORE_FORMAT

log = Logger(namespace="kvdb.node")

NOT_UPGRADED: Final = "not available until all members are upgraded"


@define(slots=True, eq=False)
class Capabilities(PumpObserver):
    """
    @ivar versions: returns the protocol versions last negotiated with other members.
    """

    node_id: int
    store: Store
    versions: Callable[[], Mapping[int, int]]
    _recorded: int = field(init=False)
    _is_new: bool = field(init=False)  # its cluster has not left `FOUNDING_FORMAT`

    def __attrs_post_init__(self) -> None:
        self._recorded = self._version()
        store = self.store
        self._is_new = store.format_version == FOUNDING_FORMAT and store.id_rotation > 0

    def _version(self) -> int:
        """
        The version that is recorded; the newest one while this member has no data.
        """
        return self.store.known_version if self.store.members else MAX_VERSION

    def has(self, version: int) -> bool:
        """Whether all members are known to speak a version of the peer protocol."""
        if not self.store.members:
            return False  # it is joining a cluster that it does not know yet
        if self.store.known_version < version:
            return not self._lacking(version)
        is_assumed = self.store.format_version == FOUNDING_FORMAT
        return not (is_assumed and self.has_met_earlier_than(version))

    def has_met_earlier_than(self, version: int) -> bool:
        """Whether a member was last seen to speak a version below `version`."""
        return any(self._lacking(version).values())

    def _lacking(self, version: int) -> dict[int, int]:
        """
        The members that are not known to speak `version`, with the one that they speak,
        or 0.
        """
        versions = self.versions()
        others = [node for node in self.store.members if node != self.node_id]
        return {n: versions.get(n, 0) for n in others if versions.get(n, 0) < version}

    def check(self, command: Command) -> None:
        """
        @raise NotCapable: a member runs a release that cannot apply `command`, or may
            run one.
        @raise Unavailable: this member is joining a cluster.
        """
        version = since(command)
        store = self.store
        if isinstance(command, Compact) and not (
            store.compacted_revision < command.revision <= store.revision
        ):
            version = max(version, STRICT_COMPACTION)
        if version <= 1 or self.has(version):
            return
        if not store.members:
            raise Unavailable(NOT_ADDED, RETRY)
        raise NotCapable(
            f"{NOT_UPGRADED}: {_explain(self._lacking(version), version)}",
            "Start these members with this member's release, then retry.",
        )

    def warnings(self) -> Iterator[str]:
        """Whether something is refused."""
        if self._is_new and not self.has_met_earlier_than(MAX_VERSION):
            return  # the others are yet to start
        if self.store.members and not self.has(MAX_VERSION):
            why = _explain(self._lacking(MAX_VERSION), MAX_VERSION)
            yield f"what this release adds is {NOT_UPGRADED}: {why}"

    def applied(self, entries: int, commands: int) -> None:
        if self._recorded == MAX_VERSION and self.store.format_version == STORE_FORMAT:
            return
        recorded = self._version()
        if recorded == MAX_VERSION > self._recorded and not self._is_new:
            log.info(
                "all members are upgraded: what this release adds is available, and"
                " earlier releases cannot read the data any more"
            )
        if recorded > self._recorded:
            # An earlier release says so when it opens the store.
            self.store.engine.begin_flush()
        self._recorded = recorded


def _explain(lacking: Mapping[int, int], version: int) -> str:
    """Which members lack `version`, by the version that they speak."""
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
