"""
The file that lets a member with `--join` found a cluster, once::

    <data directory>/new-cluster.toml

    cluster = ["https://db1:12379", "https://db2:12379", "https://db3:12379"]
    cluster-token = "5f0c1a9be2d34867"

A configuration outlives the data, so one that could found a cluster would do so again
whenever the volumes are missing.  This file is on the data's volume instead.

Rules:

* The member deletes the file when it opens its store, and so before it votes.
* The file counts only if it has the member's `--cluster-token`.  A mount can hide the
  file of an attempt that was given up, and the next attempt has another token.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

from kvdb.core.wal.aside import NEW_CLUSTER_FILE
from kvdb.server.config.config_file import Check, ConfigError, read_config
from kvdb.server.config.settings import Settings

_OPTIONS: Final = ("cluster", "cluster-token")


def read_founders(data_dir: str, token: str, checks: Mapping[str, Check]) -> str | None:
    """
    Return the founders in the file of `data_dir`, in the form of `--cluster`; None if
    there is no file for the cluster with `token`.

    @param checks: the parsers of the options, by name.
    @raise ConfigError: the file is invalid.
    """
    path = f"{data_dir}/{NEW_CLUSTER_FILE}"
    if not os.path.exists(path):
        return None
    found = read_config(path, {one: checks[one] for one in _OPTIONS}, (), ["cluster"])
    if len(found) < len(_OPTIONS):
        raise ConfigError(f"{path}: requires both cluster and cluster-token")
    return str(found["cluster"]) if found["cluster-token"] == token else None


def advice_without_data(settings: Settings) -> str:
    """Say what to check if a member waits to join, and has no data."""
    advice = "If this member has run before, check that its volume is mounted"
    if settings.cluster_token is None:
        return advice
    return (
        f"{advice}.  Only if the whole cluster is new, move data/{NEW_CLUSTER_FILE} of"
        f" this machine's directory from kvdbctl init into {settings.data_dir}, leave"
        " no copy under a mount point, and restart this member"
    )
