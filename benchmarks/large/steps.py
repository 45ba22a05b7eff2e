"""
An operator's work on a large store.

The steps run in the order of `STEPS` on one cluster.  The step restore needs the step
backup, and those after the deletion need that.
"""

from __future__ import annotations

import base64
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from benchmarks.dialect import Request
from benchmarks.large.cluster import STEP_SECONDS, LargeCluster, option
from benchmarks.large.data import FIRST_FIFTH, PREFIX, RANGE_OF_ALL, Data
from benchmarks.process import Failed
from benchmarks.systems.base import Member
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.garbage import GARBAGE_CHECK_SECONDS
from tests.support.host import until

PAGE_KEYS: Final = 500
LATER_PAGES: Final = 100
MISSED_VALUE_BYTES: Final = 1 << 20
INSTALLED: Final = b"installed the snapshot"

POLL_SECONDS: Final = 0.5
"""The pause between two questions to a member, each of which costs it a handshake."""

CALM_SECONDS: Final = 4 * GARBAGE_CHECK_SECONDS
"""A member that has written next to nothing for so long has no rewrite ahead."""

CALM_BYTES: Final = 16 << 20
"""More than the other clients make all members write in `CALM_SECONDS`."""


@frozen(slots=True)
class Step:
    """
    @ivar prepare: runs before `work`; its time is not measured.
    @ivar finish: runs after `work`; its time is not measured.
    """

    work: Callable[[LargeCluster, Data], object]
    prepare: Callable[[LargeCluster, Data], object] | None = None
    finish: Callable[[LargeCluster, Data], object] | None = None


def _require(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{what} is {found}, and not {wanted}")


def wait(cluster: LargeCluster, condition: Callable[[], object], what: str) -> None:
    """
    Wait until `condition` holds.

    @raise Failed: a member has ended, or `STEP_SECONDS` have passed.
    """

    def check() -> object:
        for member in cluster.members:
            member.process.require_alive()
        return condition()

    until(check, what, STEP_SECONDS, POLL_SECONDS)


def _range(cluster: LargeCluster, member: Member, **fields: object) -> Any:
    """Read the keys under `PREFIX` through etcd's API, whose pages have a count."""
    return cluster.call_etcd(member, "kv/range", **RANGE_OF_ALL | fields)


def _restart_all(cluster: LargeCluster, _: Data) -> None:
    for member in sorted(cluster.members, key=cluster.leads):
        cluster.restart(member)


def _count(cluster: LargeCluster, data: Data) -> None:
    counted = _range(cluster, cluster.members[0], count_only=True)
    _require("the count", int(counted["count"]), data.keys)


def _pages(cluster: LargeCluster, data: Data, most: int) -> None:
    """List keys as Kubernetes does, at the revision of the first page."""
    fields: dict[str, object] = {}
    for number in range(most):
        page = _range(cluster, cluster.members[1], limit=PAGE_KEYS, **fields)
        _require("a page's count", int(page["count"]), data.keys - number * PAGE_KEYS)
        if not page.get("more"):
            break
        following = base64.b64decode(page["kvs"][-1]["key"]) + b"\0"
        fields.setdefault("revision", page["header"]["revision"])
        fields["key"] = base64.b64encode(following).decode()


def _await_snapshot(cluster: LargeCluster, member: Member) -> None:
    """Start a member, and wait until it votes, which must have taken one snapshot."""

    def votes() -> bool:
        return cluster.is_ready(member) and cluster.status(member)["role"] != "learner"

    # A metric has this number too, but a scrape makes a member count its keys.
    before = member.process.log.read_bytes().count(INSTALLED)
    member.process.start()
    wait(cluster, votes, f"member {member.number} catches up")
    installed = member.process.log.read_bytes().count(INSTALLED) - before
    _require("the number of snapshots", installed, 1)


def _stopped(cluster: LargeCluster) -> Member:
    return next(member for member in cluster.members if not member.process.alive)


def _lose_member(cluster: LargeCluster, _: Data) -> None:
    member = cluster.follower()
    cluster.stop_member(member)
    shutil.rmtree(cluster.directory / option(member, "--data-dir"))


def _replace_member(cluster: LargeCluster, _: Data) -> None:
    member = _stopped(cluster)
    url = option(member, "--cluster").split(",")[member.number - 1]
    cluster.kvdbctl("member", "replace", url)
    command = member.process.command
    at = command.index("--id")
    command[at : at + 2] = ["--join", "--peer-url", url]
    _await_snapshot(cluster, member)


def _miss_writes(cluster: LargeCluster, _: Data) -> None:
    """Stop a follower, and write more than the others' logs can hold."""
    cluster.stop_member(cluster.follower())
    leader, value = cluster.leader(), bytes(MISSED_VALUE_BYTES)
    for _number in range(NodeSettings().max_log_bytes // MISSED_VALUE_BYTES + 1):
        cluster.call(leader, Request("PUT", "/missed", value))


def _restore(cluster: LargeCluster, _: Data) -> None:
    cluster.kvdbctl(
        *("snapshot", "restore", "saved.backup", "--data-dir", "restored"),
        *("--id", "1", "--cluster", cluster.url(1)),
    )


def _compare_restored(cluster: LargeCluster, data: Data) -> None:
    (cluster.directory / "saved.backup").unlink()
    data.compare(cluster.directory / "restored")
    shutil.rmtree(cluster.directory / "restored")


def _configure_backup(cluster: LargeCluster, _: Data) -> None:
    """Give all members a destination, and restart all but the leader, which ships."""
    for member in cluster.members:
        member.process.command += ["--backup-url", str(cluster.directory / "backups")]
        if not cluster.leads(member):
            cluster.restart(member)


def _copy_in_full(cluster: LargeCluster, _: Data) -> None:
    cluster.restart(member := cluster.leader())
    wait(cluster, lambda: cluster.status(member)["backup"]["revision"], "a full copy")


def _hash(cluster: LargeCluster, _: Data) -> None:
    hashed = cluster.call_etcd(cluster.leader(), "maintenance/hashkv")
    _require("the presence of a hash", "hash" in hashed, True)


def _delete_a_fifth(cluster: LargeCluster, data: Data) -> None:
    deleted = cluster.kvdbctl("delete", "--prefix", FIRST_FIFTH)["deleted"]
    _require("the number of deleted keys", deleted, -(-data.keys // 5))


def _list_over_deleted(cluster: LargeCluster, data: Data) -> None:
    request = Request("GET", f"/_/kv?prefix={PREFIX}&limit={PAGE_KEYS}")
    page = cluster.call(cluster.members[0], request)
    first = f"{PREFIX}1/item-{-(-data.keys // 5):09}"
    _require("the first key", page["keys"][0]["key"], first)


def _compact(cluster: LargeCluster, _: Data) -> None:
    leader = cluster.leader()
    revision = cluster.status(leader)["revision"]
    cluster.call_etcd(leader, "kv/compaction", revision=revision, physical=True)
    _require(
        "the oldest revision", cluster.status(leader)["compacted_revision"], revision
    )


def _await_calm(cluster: LargeCluster, _: Data) -> None:
    """Wait until no member has rewritten its files for `CALM_SECONDS`."""
    written, since = _written_bytes(cluster), time.monotonic()

    def is_calm() -> bool:
        nonlocal written, since
        if _written_bytes(cluster) > written + CALM_BYTES:
            written, since = _written_bytes(cluster), time.monotonic()
        return time.monotonic() > since + CALM_SECONDS

    wait(cluster, is_calm, "the members end their rewrites")


def _written_bytes(cluster: LargeCluster) -> int:
    texts = (Path(f"/proc/{pid}/io").read_text() for pid in cluster.pids().values())
    return sum(int(text.partition("wchar:")[2].split()[0]) for text in texts)


STEPS: Final = {
    "restart": Step(_restart_all),
    "first-count": Step(_count),
    "later-count": Step(_count),
    "first-page": Step(lambda cluster, data: _pages(cluster, data, 1)),
    "later-pages": Step(lambda cluster, data: _pages(cluster, data, LATER_PAGES)),
    "replace": Step(_replace_member, prepare=_lose_member),
    "catch-up": Step(
        lambda cluster, _: _await_snapshot(cluster, _stopped(cluster)),
        prepare=_miss_writes,
    ),
    "backup": Step(lambda c, _: c.kvdbctl("snapshot", "save", "saved.backup")),
    "restore": Step(_restore, finish=_compare_restored),
    "full-copy": Step(_copy_in_full, prepare=_configure_backup),
    "hash": Step(_hash),
    "deletion": Step(_delete_a_fifth),
    "page-over-deleted": Step(_list_over_deleted),
    "compaction": Step(_compact),
    "rewrite": Step(_await_calm),
}
