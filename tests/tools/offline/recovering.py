"""Recovers a cluster from the data directory of one member, on a disk in memory."""

from __future__ import annotations

from typing import Any

from kvdb.core.raft.confchange import encode_conf_change
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
)
from kvdb.core.store.codecs.command_codec import Judged, encode_member_change
from kvdb.tools.offline.directory import OfflineDisk
from kvdb.tools.offline.recover import Recovered, opened
from kvdb.tools.offline.recover import recover as recover_it
from tests.support.entries import TIME_MS

URL = "http://127.0.0.1:9"
BOOT = "this boot"


def recover(
    disk: OfflineDisk, directory: str, *arguments: Any, **options: Any
) -> Recovered:
    with opened(directory, BOOT) as survivor:
        return recover_it(disk, survivor, *arguments, **options)


def change(index: int, kind: ConfChangeType, node: int, replica: bool = False) -> Entry:
    judged = Judged((1,)) if replica else None
    url = f"http://d:{node}"
    context = encode_member_change(9, index, TIME_MS, node, url, b"", judged, replica)
    made = ConfChangeV2((ConfChangeSingle(kind, node),), context=context)
    return Entry(1, index, EntryType.CONF_CHANGE_V2, encode_conf_change(made))
