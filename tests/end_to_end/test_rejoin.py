"""Real members with `--rejoin`, whose data is emptied, put back or corrupted."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvdb.client import TLS
from kvdb.client.sync import Client
from kvdb.core.access.initial import render
from kvdb.core.node.members.replacements import MAX_REPLACEMENTS
from tests.support.certificates import Authority
from tests.support.kvdbctl import kvdbctl
from tests.support.processes import LocalCluster, local_cluster, until

pytestmark = pytest.mark.slow

OPTIONS = ("--rejoin", "--snapshot-count=20")

WAITS = "this member waits to be replaced"
"""What a member logs of itself.  It also logs similar refusals by the others."""


@pytest.fixture
def cluster(tmp_path):
    with local_cluster(tmp_path, 3, *OPTIONS) as running:
        for number in range(50):
            running.nodes[1].put(f"key-{number}", b"%d" % number + os.urandom(2000))
        wait_until_whole(running)
        yield running


def data_of(node):
    return node.directory / "data" / f"kvdb-{node.number}"


def copies_of(node):
    return list(data_of(node).glob("data.*"))


def wait_until_whole(cluster):
    """Wait until three healthy voters serve; return their ids by their numbers."""

    def ids():
        found = {}
        for number, node in cluster.nodes.items():
            if not node.ready():
                return None
            own = node.status()
            roles = sorted(one["role"] for one in own["members"])
            if roles != ["follower", "follower", "leader"] or own["alarms"]:
                return None
            if any("upgraded" in warning for warning in own["warnings"]):
                return None
            # `status --check` asks the others at the URLs that they have reported.
            if not all(one["client_url"] for one in own["members"]):
                return None
            found[number] = own["id"]
        return found

    return until(ids, "three voters are healthy")


def assert_rejoined(cluster, node, as_id, kept=0):
    assert wait_until_whole(cluster)[node.number] == as_id
    for number in range(50):
        assert node.get(f"key-{number}").startswith(b"%d" % number)
    assert len(copies_of(node)) == kept
    assert all(one.name.startswith("data.old-") for one in copies_of(node))
    assert "Traceback" not in node.log


def overwrite(path, offset=0, length=64):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"\xa5" * length)


def first(data, pattern):
    return min(data.glob(pattern))


def test_each_disk_is_emptied_in_turn_under_a_writer(tmp_path):
    """
    With `--rejoin`, a member that has lost its data is replaced, and no write is lost.
    Without a majority, its data is not touched.
    """
    authority = Authority(tmp_path / "ca")
    pair = authority.issue("127.0.0.1")
    (tmp_path / "accounts.toml").write_text(render({"root": "apple"}))
    options = ["--rejoin", "--initial-accounts=accounts.toml", "--audit-log=audit"]
    for prefix in ("", "peer-"):
        options += [
            f"--{prefix}cert-file={pair.cert}",
            f"--{prefix}key-file={pair.key}",
        ]
    options += [f"--peer-trusted-ca-file={authority.path}", "--peer-client-cert-auth"]
    cluster = LocalCluster(tmp_path, options)
    cluster.prepare(3, "https")
    for node in cluster.nodes.values():
        node.tls = authority.client_context()
        node.login = {"Authorization": "Bearer root.apple"}
    urls = [node.url for node in cluster.nodes.values()]
    settings = {
        "tls": TLS.from_files(authority.path),
        "token": "root.apple",
        "timeout": 100,
    }
    stop = threading.Event()

    def write():
        with Client(urls, **settings) as client:
            for number in itertools.count():
                client.put(f"/n/{number}", str(number))
                if stop.wait(0.01):
                    return number + 1

    with contextlib.ExitStack() as stack:
        stack.callback(cluster.end)
        cluster.start()
        wait_until_whole(cluster)
        written = stack.enter_context(ThreadPoolExecutor(1)).submit(write)
        stack.callback(stop.set)
        nodes = sorted(
            cluster.nodes.values(), key=lambda n: n.status()["role"] != "leader"
        )
        for new_id, node in enumerate(nodes, 4):
            node.kill()
            shutil.rmtree(data_of(node))
            node.start()
            assert wait_until_whole(cluster)[node.number] == new_id
        stop.set()
        with Client(urls, **settings) as client:
            wanted = {b"/n/%d" % number for number in range(written.result())}
            assert {item.key for item in client.list("/n/")} == wanted
        for node in nodes:
            assert sum("was replaced by" in w for w in node.status()["warnings"]) == 3
            metrics = node.ask("GET", "/metrics").body
            assert b"kvdb_server_member_replacements_total 3" in metrics
            assert "has lost its data, and is replaced" in node.log
            node.stop()
    lines = map(json.loads, (tmp_path / "audit").read_text().splitlines())
    audited = [one["member"] for one in lines if one["operation"] == "member.rejoin"]
    assert sorted(audited) == [1, 2, 3]


DAMAGES = {
    "log": lambda data: overwrite(first(data, "log/log-*"), 4096),
    "head of the log": lambda data: overwrite(first(data, "log/log-*")),
    "manifest": lambda data: overwrite(first(data, "store/engine-*/MANIFEST-*"), 8),
    "table": lambda data: first(data, "store/engine-*/*.sst").unlink(),
    "no log": lambda data: shutil.rmtree(data / "log"),
    "no store": lambda data: shutil.rmtree(data / "store"),
}


@pytest.mark.parametrize("kinds", [list(DAMAGES)[:3], list(DAMAGES)[3:]], ids=str)
def test_data_that_does_not_open_is_replaced(cluster, kinds):
    for node, kind in zip(cluster.nodes.values(), kinds, strict=True):
        # Without later writes, damage could pass for the torn end of a crash.
        node.stop()
        node.start()
        node.wait_ready()
        node.stop()
        DAMAGES[kind](data_of(node))
        node.start()
        assert_rejoined(cluster, node, node.number + 3, kept=1)
        assert "Its old data stays in" in node.log


def test_older_copies_are_replaced_up_to_the_bound(cluster, tmp_path):
    node = cluster.nodes[3]
    node.stop()
    shutil.copytree(data_of(node), tmp_path / "copy")
    node.start()
    wait_until_whole(cluster)

    def put_back():
        node.kill()
        for part in ("log", "store"):
            shutil.rmtree(data_of(node) / part)
            shutil.copytree(tmp_path / "copy" / part, data_of(node) / part)
        start_until_it_stays(node)

    # From the second time on, the copy is that of a member that was replaced.
    for count in range(1, MAX_REPLACEMENTS + 1):
        put_back()
        assert_rejoined(cluster, node, 3 + count, kept=count)
    node.kill()
    shutil.rmtree(data_of(node))
    node.start()
    other = cluster.nodes[1]
    [alarm] = until(lambda: other.status()["alarms"], "there is an alarm")
    assert f"kvdbctl member replace {3 + MAX_REPLACEMENTS}" in alarm
    assert other.ask("DELETE", f"/_/members/{3 + MAX_REPLACEMENTS}").status == 204
    assert other.ask("POST", "/9", node.peer_url.encode()).status == 204
    start_until_it_stays(node)
    assert_rejoined(cluster, node, 9)


def start_until_it_stays(node):
    """Start a member as a service manager would, until it serves."""

    def serves():
        if node.process.poll() is not None:
            node.start()
        with contextlib.suppress(OSError):
            return node.ask("GET", "/_/ready", timeout=2).status == 200

    until(serves, "the member serves")


def test_a_running_member_exits_after_its_removal(cluster):
    node = cluster.leader()
    shutil.rmtree(data_of(node))
    assert node.wait() == 1
    assert "rejoins when it is started again" in node.log
    check = (
        "status",
        "--check",
        "--endpoints",
        ",".join(n.url for n in cluster.nodes.values()),
    )
    assert kvdbctl(*check, status=1)["findings"]
    node.start()
    assert_rejoined(cluster, node, 4)
    wait_until_whole(cluster)
    assert kvdbctl(*check) == {"findings": []}


def test_a_corrupt_block_is_found_by_a_read(cluster):
    node = cluster.nodes[2]
    node.stop()
    for table in data_of(node).glob("store/engine-*/*.sst"):
        if table.stat().st_size > 20_000:
            overwrite(table, table.stat().st_size // 2)
    node.start()

    def has_exited():
        with contextlib.suppress(OSError):
            node.ask("GET", "/_/snapshot")
        return node.process.poll() is not None or "Its old data stays in" in node.log

    until(has_exited, "the damage is found")
    assert node.process.poll() in (1, None)
    start_until_it_stays(node)
    assert_rejoined(cluster, node, 4, kept=1)
    found = kvdbctl("status", "--check", "--endpoints", node.url, status=1)["findings"]
    assert len(found) == 1 and found[0].endswith(copies_of(node)[0].name), found


def test_a_corrupt_block_is_found_by_a_compaction(cluster):
    """RocksDB then opens the store at each start, but fails to flush it at the end."""
    node = cluster.nodes[2]
    node.stop()
    table = max(data_of(node).glob("store/engine-*/*.sst"), key=os.path.getsize)
    overwrite(table, table.stat().st_size // 2)
    # Each stop adds a table, and four of them begin a compaction.
    for _ in range(4):
        start_until_it_stays(node)
        node.put("later", b"")
        node.stop()

    def has_rejoined():
        start_until_it_stays(node)
        cluster.nodes[1].put("later", b"")
        return "Its old data stays in" in node.log

    until(has_rejoined, "a write fails, and the member rejoins")
    assert_rejoined(cluster, node, 4, kept=1)


def test_without_a_majority_nothing_is_touched(cluster):
    corrupt, down = cluster.nodes[2], cluster.nodes[3]
    down.kill()
    corrupt.stop()
    shutil.rmtree(data_of(corrupt) / "log")
    corrupt.start()
    until(lambda: "which is no majority" in corrupt.log, "the member says why")
    assert "kvdbctl apply --recover" in corrupt.log.partition(WAITS)[2]
    assert "which is no majority" in str(cluster.nodes[1].status()["warnings"])
    assert not copies_of(corrupt)
    assert corrupt.stop() == -signal.SIGTERM
    corrupt.start()
    down.start()
    assert_rejoined(cluster, corrupt, 4, kept=1)


def test_an_older_copy_never_votes_once_a_member_has_recognized_it(cluster, tmp_path):
    witness, behind, copied = cluster.nodes.values()
    behind.kill()
    copied.stop()
    shutil.copytree(data_of(copied), tmp_path / "copy")
    copied.start()
    copied.wait_ready()
    assert copied.put("key-0", b"0, and newer").status == 204
    copied.kill()
    shutil.rmtree(data_of(copied))
    shutil.copytree(tmp_path / "copy", data_of(copied))
    copied.start()
    until(lambda: "is no majority" in copied.log or copied.process.poll(), "it waits")
    witness.kill()
    copied.kill()
    behind.start()
    waits = copied.log.count(WAITS)
    copied.start()
    until(lambda: copied.log.count(WAITS) > waits, "it waits again")
    witness.start()
    assert_rejoined(cluster, copied, 4, kept=1)
    assert copied.get("key-0") == b"0, and newer"


def test_empty_members_found_nothing_beside_damaged_data(cluster):
    survivor, *emptied = cluster.nodes.values()
    cluster.end()
    shutil.rmtree(data_of(survivor) / "store")
    survivor.start()
    until(lambda: WAITS in survivor.log, "the survivor waits")
    for node in emptied:
        shutil.rmtree(data_of(node))
        node.start()
    for node in emptied:
        until(lambda node=node: "is damaged too" in node.log, "it holds back")


def test_members_that_wait_found_a_cluster_once_none_has_data(cluster):
    survivor, *emptied = cluster.nodes.values()
    for node in emptied:
        node.kill()
        shutil.rmtree(data_of(node))
    for node in emptied:
        node.start()
        until(lambda node=node: WAITS in node.log, "it waits")
    cluster.end()
    for node in emptied:
        waits = node.log.count(WAITS)
        node.start()
        until(lambda n=node, w=waits: n.log.count(WAITS) > w, "it waits")
    until(
        lambda: "it has no data either" in emptied[1].log.partition(WAITS)[2],
        "only the survivor is silent",
    )
    assert not any((data_of(node) / "store").exists() for node in emptied)
    shutil.rmtree(data_of(survivor))
    survivor.start()
    assert wait_until_whole(cluster) == {1: 1, 2: 2, 3: 3}


def test_an_empty_member_of_a_restored_cluster_rejoins(cluster, tmp_path):
    (tmp_path / "backup").write_bytes(cluster.nodes[1].ask("GET", "/_/snapshot").body)
    cluster.end()
    urls = ",".join(node.peer_url for node in cluster.nodes.values())
    for node in cluster.nodes.values():
        shutil.rmtree(data_of(node))
    for node in (cluster.nodes[1], cluster.nodes[2]):
        place = ["--data-dir", data_of(node), "--id", node.number, "--cluster", urls]
        kvdbctl("snapshot", "restore", tmp_path / "backup", *place)
        node.start()
    cluster.nodes[1].wait_ready()
    start_until_it_stays(cluster.nodes[3])
    assert_rejoined(cluster, cluster.nodes[3], 4)


@pytest.mark.parametrize("is_running", [True, False])
def test_the_first_member_of_a_grown_cluster_rejoins(tmp_path, is_running):
    with local_cluster(tmp_path, 1, *OPTIONS) as cluster:
        node = cluster.nodes[1]
        for number in range(50):
            node.put(f"key-{number}", b"%d" % number)
        for number in (2, 3):
            new = cluster.join(number)
            assert node.ask("POST", f"/{number}", new.peer_url.encode()).status == 204
            new.start()
            new.wait_ready()
        wait_until_whole(cluster)
        assert "--cluster names none of the other" in str(node.status()["warnings"])
        if not is_running:
            node.kill()
        shutil.rmtree(data_of(node))
        node.wait()
        node.start()
        assert_rejoined(cluster, node, 4)


@pytest.mark.parametrize("options", [OPTIONS, OPTIONS[1:]], ids=["rejoin", "plain"])
def test_a_member_that_has_seen_a_conflict_keeps_its_data(tmp_path, options):
    """
    A member that has seen the leader contradict its committed entries keeps its data
    until you decide.
    """
    with local_cluster(tmp_path, 3, *options) as cluster:
        *restored, survivor = cluster.nodes.values()
        wait_until_whole(cluster)
        for node in restored:
            node.process.send_signal(signal.SIGSTOP)
            shutil.copytree(data_of(node), tmp_path / f"copy-{node.number}")
            node.process.send_signal(signal.SIGCONT)
        for number in range(5):
            assert survivor.put(f"only-here-{number}", b"1").status == 204
        survivor.stop()
        cluster.end()
        for node in restored:
            shutil.rmtree(data_of(node))
            (tmp_path / f"copy-{node.number}").rename(data_of(node))
            node.start()
        other = restored[0]
        other.wait_ready()
        survivor.start()
        assert survivor.wait() == 1
        assert "may hold the last copy" in str(other.status()["warnings"])
        for number in range(100):  # the leader cuts its log
            other.put("later", b"%d" % number)
        other.stop()
        other.start()
        other.wait_ready()
        survivor.start()
        assert survivor.wait() == 1
        assert "may hold the last copy" in str(other.status()["warnings"])
        new = ["--to", tmp_path / "new", "--id", 1, "--cluster", survivor.peer_url]
        kvdbctl("recover", "--data-dir", data_of(survivor), *new, "--yes")
        for source in (data_of(survivor), tmp_path / "new"):
            kvdbctl("export", "--from", source, "--output", tmp_path / "keys")
            assert "only-here-4" in (tmp_path / "keys").read_text()


def test_a_member_with_other_entries_after_a_repeated_term_exits(tmp_path):
    def term_of_new_leader(node):
        kvdbctl("leader", "transfer", "--endpoints", node.url)
        assert node.put("filler", b"").status == 204
        return node.status()["term"]

    def hashes():
        revision = min(node.status()["revision"] for node in cluster.nodes.values())
        body = json.dumps({"revision": revision}).encode()
        return [
            node.ask("POST", "/v3/maintenance/hashkv", body).json()["hash"]
            for node in cluster.nodes.values()
        ]

    with local_cluster(tmp_path, 3) as cluster:
        *restored, intact = cluster.nodes.values()
        wait_until_whole(cluster)
        for node in restored:
            node.process.send_signal(signal.SIGSTOP)
            shutil.copytree(data_of(node), tmp_path / f"copy-{node.number}")
            node.process.send_signal(signal.SIGCONT)
        # Several terms leave room for split votes after the rollback.
        for _ in range(5):
            term_of_new_leader(intact)
        for _ in range(40):
            intact.put("owner", b"first")
        assert len(set(hashes())) == 1
        term = intact.status()["term"]
        cluster.end()
        for node in restored:
            shutil.rmtree(data_of(node))
            (tmp_path / f"copy-{node.number}").rename(data_of(node))
            node.start()
        other = restored[0]
        other.wait_ready()
        other.put("owner", b"second")
        while other.status()["term"] < term:
            term_of_new_leader(other)
        for _ in range(80):
            other.put("later", b"")
        term_of_new_leader(other)
        intact.start()
        assert intact.wait() == 1
        assert "has applied other entries than the majority" in intact.log
        assert other.get("owner") == b"second"
        intact.start()
        assert intact.wait() == 1
        assert "No member starts on it" in intact.log


def test_the_directory_of_another_member_is_refused(cluster):
    node = cluster.nodes[2]
    cluster.end()
    shutil.rmtree(data_of(node))
    data_of(cluster.nodes[3]).rename(data_of(node))
    node.start()
    assert node.wait() == 1
    assert f"the data of the member at {cluster.nodes[3].peer_url}" in node.log


def test_a_removed_member_stays_removed_and_unknown_data_stays(cluster):
    node = cluster.nodes[3]
    node.stop()
    overwrite(first(data_of(node), "log/log-*"), 0, 1 << 20)
    instance = data_of(node) / "store" / "INSTANCE"
    for text, why in (("?", "cannot be read"), (f"{5:016x}\n", "has not recorded")):
        instance.write_text(text)
        shutil.rmtree(data_of(node) / "log")
        node.start()
        assert node.wait() == 1
        assert why in node.log
        assert not copies_of(node)
    node = cluster.nodes[2]
    shutil.rmtree(data_of(cluster.nodes[3]))
    cluster.nodes[3].start()
    wait_until_whole(cluster)
    assert cluster.nodes[1].ask("DELETE", "/_/members/2").status == 204
    assert node.wait() == 0
    node.start()
    assert node.wait() == 0
    shutil.rmtree(data_of(node))
    node.start()
    until(
        lambda: node.process.poll() == 0 or "does not found a second" in node.log,
        "the emptied member gives up",
    )
    assert [one["id"] for one in cluster.nodes[1].status()["members"]] == [1, 4]
