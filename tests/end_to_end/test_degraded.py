"""Real members whose files are damaged or taken away."""

import os
import shutil

import pytest

from tests.support.processes import ask, local_cluster, until


def data(node):
    return node.directory / f"data/kvdb-{node.number}"


def swap_for_a_copy(directory):
    shutil.copytree(directory, directory.with_name("copy"))
    directory.rename(directory.with_name("original"))
    directory.with_name("copy").rename(directory)


LOSSES = {
    "deleted": shutil.rmtree,
    "moved": lambda directory: directory.rename(directory.with_name("elsewhere")),
    "swapped for a copy": swap_for_a_copy,
    "log deleted": lambda directory: shutil.rmtree(directory / "log"),
    "engine deleted": lambda directory: shutil.rmtree(
        next((directory / "store").glob("engine-*"))
    ),
}


@pytest.mark.parametrize("lose", LOSSES.values(), ids=LOSSES)
def test_a_member_stops_acknowledging_when_its_files_are_gone(tmp_path, lose):
    """A member whose files are deleted while it runs stops acknowledging writes."""
    with local_cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        assert node.put("k", b"the last copy").status == 204
        lose(data(node))
        until(lambda: "data-gone" in node.status()["conditions"], "it is noticed")
        assert node.put("k", b"lost").status == 503
        assert ask("GET", f"{node.url}/health").status == 503
        backup = ask("GET", f"{node.url}/_/snapshot?consistency=stale")
        assert backup.status == 200 and b"the last copy" in backup.body


def test_a_member_with_a_corrupt_block_sends_clients_away(tmp_path):
    """
    A corrupt block in a member's store never causes a wrong response.  A member that
    finds a corrupt block refuses requests, so that clients move to the other members.
    """
    with local_cluster(tmp_path, 3) as cluster:
        node = cluster.nodes[1]
        values = {f"k{number}": os.urandom(20_000) for number in range(20)}
        for key, value in values.items():
            assert node.put(key, value).status == 204
        node.stop()
        table = max(data(node).glob("store/*/*.sst"), key=os.path.getsize)
        content = bytearray(table.read_bytes())
        content[content.index(values["k10"][1000:1100])] ^= 1
        table.write_bytes(content)
        node.start()
        node.wait_ready()
        until(
            lambda: ask("POST", f"{node.url}/_/leader", b'{"id": 1}').status == 200,
            "it leads",
        )

        assert ask("GET", f"{node.url}/k10").status == 503
        until(lambda: node.status()["leader"] not in (None, 1), "it hands over")
        assert "store-damaged" in node.status()["conditions"] and not node.ready()
        assert ask("GET", f"{node.url}/k0").status == 503
        assert cluster.nodes[2].get("k10") == values["k10"]
        assert node.log.count("store is damaged") == 1
        assert "Traceback" not in node.log


def test_a_member_that_stops_leaves_the_directory_at_its_path_alone(tmp_path):
    with local_cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        own, earlier, aside = data(node), tmp_path / "earlier", tmp_path / "aside"
        assert node.put("k", b"earlier").status == 204
        node.stop()
        shutil.copytree(own, earlier)
        node.start()
        node.wait_ready()
        assert node.put("k", b"later").status == 204
        own.rename(aside)
        shutil.copytree(earlier, own)
        node.stop()
        files = [path for path in own.rglob("*") if path.is_file()]
        for path in files:
            assert path.read_bytes() == (earlier / path.relative_to(own)).read_bytes()

        for value in (b"earlier", b"later"):
            node.start()
            node.wait_ready()
            assert node.get("k") == value
            node.stop()
            if aside.exists():
                shutil.rmtree(own)
                aside.rename(own)
