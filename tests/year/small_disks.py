"""
Three real members with continuous backup, each on a small disk of its own.

Rule: the caller runs in mount and network namespaces of its own, so the disks end with
its process, however that ends.  A janitor then removes the members and the backup.
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from attrs import frozen

from kvdb.embed import Option
from kvdb.embed.ports import reserve_port
from kvdb.embed.process import MemberProcess
from kvdb.testing.cluster import LOOPBACK
from kvdb.testing.janitor import Janitor
from kvdb.testing.member import MEMBER_WAIT_SECONDS
from tests.chaos.network import run
from tests.support.host import cpu_times

MEMBER_IDS: Final = (1, 2, 3)


@frozen
class Member:
    """A running member, and the mount point of its disk."""

    id: int
    process: MemberProcess
    disk: Path

    def memory_bytes(self) -> int:
        """The resident memory of the member's process."""
        pages = Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")

    def cpu_seconds(self) -> float:
        """The CPU time that the member's process has used."""
        return sum(cpu_times(self.process.pid))

    def open_files(self) -> int:
        """The number of the process's file descriptors."""
        return len(os.listdir(f"/proc/{self.process.pid}/fd"))

    def disk_bytes(self) -> int:
        """The space in use on the disk, also by deleted files that are still open."""
        return shutil.disk_usage(self.disk).used


@frozen
class Cluster:
    """
    @ivar backup: the directory of the continuous backup, which is on no member's disk.
    @ivar spare_peer_urls: two URLs of reserved ports, at which nothing listens.
    """

    members: list[Member]
    backup: Path
    spare_peer_urls: list[str]

    def backup_bytes(self) -> int:
        """The size of the continuous backup."""
        size = 0
        for path in self.backup.rglob("*"):
            try:
                size += path.stat().st_size
            except FileNotFoundError:
                continue  # The leader has just pruned it.
        return size


@contextmanager
def cluster_on_small_disks(
    disk_bytes: int, options: Mapping[str, Option], logs: Path
) -> Iterator[Cluster]:
    """Run a cluster with `options`, and write each member's log to a file in `logs`."""
    run("ip", "link", "set", "lo", "up")
    # Even the mount points are then in the namespace alone.
    run("mount", "-t", "tmpfs", "none", "/run")
    with ExitStack() as cleanup:
        janitor = Janitor()
        cleanup.callback(janitor.close)
        backup = janitor.directory / "backup"
        backup.mkdir()

        def reserve_url() -> str:
            port = cleanup.enter_context(reserve_port(LOOPBACK)).getsockname()[1]
            return f"http://{LOOPBACK}:{port}"

        peer_urls = {number: reserve_url() for number in MEMBER_IDS}
        common = {**options, "cluster": peer_urls, "backup_url": str(backup)}
        members = []
        for number in MEMBER_IDS:
            disk = Path(f"/run/disk-{number}")
            disk.mkdir()
            run("mount", "-t", "tmpfs", "-o", f"size={disk_bytes}", "none", str(disk))
            handler = logging.FileHandler(logs / f"member-{number}.log", "w")
            cleanup.callback(handler.close)
            handler.setFormatter(
                logging.Formatter("%(asctime)s %(levelname)s %(message)s")
            )
            logger = logging.Logger("kvdb.member")
            logger.addHandler(handler)
            process = MemberProcess(
                disk / "data", {**common, "id": number}, logger=logger
            )
            cleanup.callback(process.close)
            cleanup.callback(process.kill)
            process.start()
            janitor.adopt(process.pid)
            members.append(Member(number, process, disk))
        for member in members:
            member.process.wait_ready(MEMBER_WAIT_SECONDS)
        yield Cluster(members, backup, [reserve_url(), reserve_url()])
