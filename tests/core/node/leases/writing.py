"""Commits a command in a cluster that runs in virtual time."""

from __future__ import annotations

from kvdb.core.node.node import Node
from kvdb.core.store.commands import Command, OutcomeStatus
from tests.core.node.cluster import Cluster


def write(cluster: Cluster, command: Command, node: Node | None = None) -> None:
    outcome = cluster.result((node or cluster.leader()).write(command))
    assert outcome.status is OutcomeStatus.DONE, command
