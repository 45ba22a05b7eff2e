"""What `snapshot restore` tells the operator about data that came from etcd."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvdb.api.etcd.backend import DEFAULT_MAX_KEY_BYTES, MAX_REQUEST_BYTES
from kvdb.api.rest.context import DEFAULT_MAX_VALUE_BYTES
from kvdb.common.api_limits import MAX_VALUE_BYTES
from kvdb.core.access.bcrypt_hashes import MAX_BCRYPT_COST
from kvdb.core.node.settings import NodeSettings
from kvdb.core.store.limits import MAX_KEY_BYTES, MAX_STORED_BYTES
from kvdb.tools.offline.etcd.restore import EtcdContents, data_warnings

LARGE_REVISION_KEYS: Final = 20_000
"""
The number of keys in one revision from etcd above which a restore warns.  A member
decodes, sends and discards the events of a revision in one step of the reactor.
"""

_REQUEST_MARGIN: Final = 64 << 10
"""The bytes allowed for the rest of a request that writes the longest key and value."""


def needed_options(contents: EtcdContents) -> list[str]:
    """The options with which members can write every restored key again."""
    request = contents.longest_pair
    if request > MAX_REQUEST_BYTES:
        request += _REQUEST_MARGIN
    limits = (
        ("key", contents.longest_key, DEFAULT_MAX_KEY_BYTES, MAX_KEY_BYTES),
        ("value", contents.longest_value, DEFAULT_MAX_VALUE_BYTES, MAX_VALUE_BYTES),
        ("request", request, MAX_REQUEST_BYTES, MAX_STORED_BYTES),
    )
    return [
        f"--max-{name}-bytes={min(needed, most)}"
        for name, needed, default, most in limits
        if needed > default
    ]


def source_notes(contents: EtcdContents, is_directory: bool) -> Iterator[str]:
    """Yield what an operator should know before relying on a source from etcd."""
    yield from data_warnings(contents, is_directory)
    if contents.alarms:
        names = ", ".join(sorted(contents.alarms))
        yield f"etcd's alarms are not restored: {names}"
    if contents.orphans:
        yield (
            f"{contents.orphans} keys name a lease that does not exist.  As in etcd,"
            " they will not expire"
        )


def restore_notes(contents: EtcdContents, with_accounts: bool) -> Iterator[str]:
    """Yield what an operator must do for a cluster that was restored from etcd."""
    if options := needed_options(contents):
        yield (
            f"the longest key has {contents.longest_key} bytes, and the longest value"
            f" {contents.longest_value}.  All are restored.  To let clients write them"
            f" again, start the members with {' '.join(options)}"
        )
    if contents.longest_key > MAX_KEY_BYTES:
        yield (
            f"WARNING: keys of more than {MAX_KEY_BYTES} bytes can be read and deleted"
            " through etcd's API, but not written again"
        )
    defaults = NodeSettings()
    revisions = contents.revision - contents.compacted
    if contents.history_bytes and (
        revisions > defaults.history_revisions
        or contents.history_bytes > defaults.history_bytes
    ):
        yield (
            f"the history has {revisions} revisions in {contents.history_bytes >> 20}"
            " MiB, which is more than members keep by default.  To keep all of it until"
            " a client compacts, as etcd does, start them with --history=0"
        )
    changed, revision = contents.largest
    if changed > LARGE_REVISION_KEYS:
        yield (
            f"WARNING: revision {revision} changes {changed} keys.  A member pauses"
            " whenever it reads or discards that part of the history.  To avoid that,"
            " compact etcd to a later revision, and restore a new snapshot"
        )
    if with_accounts and contents.locked_out:
        yield (
            "WARNING: these users need a new password, because their hash is not a"
            f" bcrypt hash of a cost up to {MAX_BCRYPT_COST}:"
            f" {', '.join(contents.locked_out)}"
        )
