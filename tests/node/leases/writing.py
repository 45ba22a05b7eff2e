"""Commits a command in a cluster that runs in virtual time."""

from __future__ import annotations

from kvdb.node.node import Node
from kvdb.store.commands import Command, OutcomeStatus
from tests.node.cluster import Cluster


def write(cluster: Cluster, command: Command, node: Node | None = None) -> None:
    outcome = cluster.result((node or cluster.leader()).write(command))
    assert outcome.status is OutcomeStatus.DONE, command
