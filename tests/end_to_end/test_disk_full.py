"""Members with a full disk, each on its own small file system."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import LocalCluster, ask, local_cluster, until
from tests.support.small_disks import mounted

VALUE = os.urandom(500_000)
"""Incompressible data, so that the engine needs the full size."""


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Path]:
    """A directory on a file system of 96 MiB."""
    with mounted(tmp_path / "small") as path:
        yield path


def test_a_full_disk_refuses_writes_and_recovers(small: Path, tmp_path: Path) -> None:
    """
    Writes get 507 and there is an alarm; reads continue; freeing space is sufficient.
    """
    filler = small / "filler"
    with filler.open("wb") as file:
        file.write(b"x" * 20_000_000)
    cluster = LocalCluster(
        tmp_path, ["--data-dir", str(small / "data"), "--low-space", "0"]
    )
    cluster.prepare(1)
    try:
        cluster.start()
        [node] = cluster.nodes.values()
        written = 0

        def is_reported():  # the first refusal may pass: the member cuts its log
            nonlocal written
            while (response := node.put(f"k{written}", VALUE)).status == 204:
                written += 1
                assert written < 1000, "the disk is never full"
            assert response.status == 507, response
            assert b"no space on the disk" in response.body
            alarms = " ".join(node.status()["alarms"])
            return (
                "writes are refused until there is space" in alarms
                and b"kvdb_server_alarms 1.0" in ask("GET", node.url + "/metrics").body
            )

        until(is_reported, "it reports the full disk")
        assert written >= 10
        assert node.get("k0") == VALUE
        assert node.get(f"k{written - 1}") == VALUE
        filler.unlink()
        until(lambda: node.put("after", b"v").status == 204, "it goes on")
        until(lambda: node.status()["alarms"] == [], "the alarm ends")
        assert node.get(f"k{written}") is None
        for number in range(written):
            assert node.get(f"k{number}") == VALUE
    finally:
        cluster.end()


def test_all_disks_full_and_recovery(tmp_path: Path) -> None:
    """With small and large values, so that log and engine run out of space."""
    with contextlib.ExitStack() as disks:
        places = {n: disks.enter_context(mounted(tmp_path / str(n))) for n in (1, 2, 3)}
        cluster = LocalCluster(tmp_path, ["--low-space", "0"])
        cluster.prepare(3)
        for number, place in places.items():
            (place / "filler").write_bytes(b"x" * 8_000_000)
            cluster.nodes[number].options += ["--data-dir", str(place / "data")]
        try:
            cluster.start()
            written: dict[str, bytes] = {}
            refused = 0
            while refused < 6:  # each member in turn, several times
                node = cluster.nodes[(len(written) + refused) % 3 + 1]
                name = f"k{len(written)}"
                value = os.urandom(30_000 if len(written) % 2 else 700_000)
                status = node.put(name, value).status
                assert status in (204, 503, 504, 507), status
                if status == 204:
                    written[name] = value
                else:
                    refused += 1
                assert len(written) < 1000, "the disks are never full"
            for node in cluster.nodes.values():
                assert node.process is not None
                assert node.process.poll() is None, node.log[-3000:]
            for place in places.values():
                (place / "filler").unlink()
            node = cluster.nodes[1]
            until(lambda: node.put("after", b"v").status == 204, "they go on")
            for name, value in written.items():
                assert node.get(name) == value
        finally:
            cluster.end()


def test_a_new_data_directory_needs_some_space(small: Path, tmp_path: Path) -> None:
    (small / "filler").write_bytes(b"x" * 60_000_000)
    cluster = LocalCluster(tmp_path, ["--data-dir", str(small / "data")])
    cluster.prepare(1)
    node = cluster.nodes[1]
    try:
        node.start()
        assert node.wait() == 1
    finally:
        cluster.end()
    assert "MiB free of 96: a new directory requires 64" in node.log
    assert "Traceback" not in node.log
    assert len(node.log.strip().splitlines()) == 1, node.log


def fill(node, keys):
    """Write over so many keys until it is refused."""
    source = random.Random(1)
    while (response := node.put(f"k/{source.randrange(keys)}", VALUE)).status != 507:
        assert response.status in (204, 503), response


def assert_holds(node, size):
    """Store so many bytes.  Writes may be refused while old files are being removed."""
    for number in range(size // len(VALUE) + 1):
        until(
            lambda key=f"k/{number}": node.put(key, VALUE).status == 204,
            f"there is space for more than {number * len(VALUE)} bytes",
        )


def delete_all(node):
    until(lambda: ask("DELETE", node.url + "/_/kv?prefix=/k/").status == 200, "deleted")


def take_the_rest(place):
    """As another program would, but for less than the log and the store reserve."""
    with (place / "filler").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(place).free - (30 << 20))


@pytest.mark.parametrize("is_shared", [False, True])
def test_deletes_alone_empty_a_full_disk(tmp_path, is_shared):
    with (
        mounted(tmp_path / "small", "700m") as place,
        local_cluster(tmp_path, 1, "--data-dir", str(place / "data")) as cluster,
    ):
        [node] = cluster.nodes.values()
        assert_holds(node, 150 << 20)
        fill(node, 1200)
        if is_shared:
            node.stop()
            take_the_rest(place)
            cluster.start()
        delete_all(node)
        until(lambda: node.status()["store_bytes"] < 100 << 20, "the space is free")
        assert_holds(node, (60 if is_shared else 150) << 20)
        fill(node, 1200)
        assert node.process.poll() is None


def test_with_all_history_kept_a_compaction_is_always_possible(tmp_path):
    with (
        mounted(tmp_path / "small", "200m") as place,
        local_cluster(
            tmp_path, 1, "--data-dir", str(place / "data"), "--history", "0"
        ) as cluster,
    ):
        [node] = cluster.nodes.values()
        fill(node, 10**6)
        node.stop()
        take_the_rest(place)
        cluster.start()

        def delete_and_compact():
            deletion = ask("DELETE", node.url + "/_/kv?prefix=/k/")
            body = b'{"revision": %d}' % node.status()["revision"]
            assert ask("POST", node.url + "/_/compact", body).status in (200, 410)
            return deletion.status == 200

        until(delete_and_compact, "all is deleted")
        until(lambda: node.put("after", VALUE).status == 204, "it goes on")


def test_a_store_on_a_disk_of_its_own(tmp_path):
    data = tmp_path / "data"
    with (
        mounted(data / "store") as place,
        local_cluster(tmp_path, 1, "--data-dir", str(data)) as cluster,
    ):
        [node] = cluster.nodes.values()
        assert f"left on the disk under {place}" in node.status()["alarms"][0]

        def is_reported():
            fill(node, 10**6)
            return f"no space on the disk for {place}" in node.status()["alarms"][0]

        until(is_reported, "it reports the full disk")
        delete_all(node)
        until(lambda: node.put("after", VALUE).status == 204, "it goes on")
