"""`kvdb.embed.start` with real child processes."""

import asyncio
import logging
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from kvdb.embed import StartError, start
from tests.embed.applications import after, application
from tests.support.certificates import Authority
from tests.support.host import has_ended
from tests.support.processes import PATIENCE, free_ports, until

pytestmark = pytest.mark.slow

PATIENT = {"timeout": PATIENCE, "request_timeout": PATIENCE}


def test_a_member_outlives_its_thread_a_crash_and_a_taken_peer_port(
    tmp_path, monkeypatch, caplog
):
    caplog.set_level(logging.INFO)
    monkeypatch.setenv("KVDB_CLUSTER", "not a cluster")
    exits = SimpleQueue()
    with ThreadPoolExecutor() as threads:
        member = threads.submit(start, tmp_path, on_exit=exits.put, **PATIENT).result()
    with member:
        client = member.client(timeout=PATIENCE)
        client.put("/a", "1")
        with pytest.raises(
            StartError, match=r"^data_dir: this program has already started .* stop\(\)"
        ):
            start(tmp_path / ".." / tmp_path.name, **PATIENT)
        second = f"import kvdb; kvdb.embed.start({str(tmp_path)!r})"
        with application(tmp_path, "-c", second) as other:
            assert "in use by another process" in after(other, "StartError: data_dir: ")
        assert exits.empty()
        pid, url = member.pid, member.url
        os.kill(pid, signal.SIGKILL)
        assert "signal 9" in exits.get(timeout=PATIENCE).reason
        assert client.get("/a").value == b"1"
        assert member.url == url and member.pid != pid
    assert has_ended(member.pid) and exits.empty()
    serves = f"member 1 serves clients at {url}"
    assert ("kvdb.member.server", logging.INFO, serves) in caplog.record_tuples

    taken = ("127.0.0.1", int(member.peer_url.rpartition(":")[2]))
    with socket.create_server(taken), start(tmp_path, **PATIENT) as moved:
        client = moved.client(timeout=PATIENCE)
        assert client.get("/a").value == b"1"
        assert moved.peer_url != member.peer_url
        until(lambda: client.members()[0].url == moved.peer_url, "the new peer URL")


def test_a_member_without_a_majority_times_out_and_ends(tmp_path):
    cluster = [f"http://127.0.0.1:{port}" for port in free_ports(3)]
    with start(tmp_path, cluster=cluster, wait=False, **PATIENT) as member:
        with pytest.raises(StartError, match=r"after 0\.1 s: a majority"):
            member.wait_ready(0.1)
        assert member.is_running
    with pytest.raises(StartError, match="is not ready after 0 s"):
        start(tmp_path, cluster=cluster, timeout=0)


def test_a_cluster_with_tls_in_one_event_loop_and_a_removed_member(tmp_path):
    """Each start needs the other member, so neither may block the event loop."""
    authority = Authority(tmp_path / "ca")
    pair = authority.issue("127.0.0.1")
    exits = SimpleQueue()
    options = {
        "cluster": [f"https://127.0.0.1:{port}" for port in free_ports(2)],
        "client_cert_auth": True,
        "on_exit": exits.put,
        **PATIENT,
    }
    for prefix in ("", "peer_"):
        options[f"{prefix}cert_file"] = pair.cert
        options[f"{prefix}key_file"] = pair.key
        options[f"{prefix}trusted_ca_file"] = authority.path

    async def main():
        starting = start(tmp_path / "2", id=2, **options)
        async with start(tmp_path / "1", id=1, **options) as first, starting as second:
            assert first.url.startswith("https:")
            client = first.async_client(timeout=PATIENCE)
            await client.put("/a", "1")
            assert second.client(timeout=PATIENCE).get("/a").value == b"1"
            await client.remove_member(2)
            ending = await asyncio.to_thread(exits.get, timeout=PATIENCE)
            assert ending == ("member 2 was removed from the cluster", True)
        assert not first.is_running

    with ThreadPoolExecutor() as threads:
        threads.submit(asyncio.run, main()).result()


def test_a_failed_start_in_a_task_is_logged_and_then_raised(tmp_path, caplog):
    async def main():
        member = start(tmp_path, prot=1, **PATIENT)
        until(lambda: "did not start: prot: unknown" in caplog.text, "the error's log")
        with pytest.raises(StartError, match="prot: unknown option"):
            await member

    with ThreadPoolExecutor() as threads:
        threads.submit(asyncio.run, main()).result()


FORKING = """
import os, signal, sys, time, urllib.request, kvdb
signal.signal(signal.SIGTERM, signal.SIG_IGN)
signal.signal(signal.SIGINT, signal.default_int_handler)
member = kvdb.embed.start("data", timeout=None)
if os.fork() == 0:
    with member:
        sys.exit()
os.wait()
signal.signal(signal.SIGINT, lambda *_: None)
if os.fork() == 0:
    time.sleep(1000)
# Any thread may receive the signal, also before this one waits for it.
interrupted, notify = os.pipe()
os.set_blocking(notify, False)
signal.set_wakeup_fd(notify)
print("member", member.pid, flush=True)
os.read(interrupted, 1)
urllib.request.urlopen(member.url + "/_/ready")
print("cleaned up", member.pid, flush=True)
time.sleep(1000)
"""


def test_a_member_ends_with_its_application_but_not_with_ctrl_c_or_a_fork(tmp_path):
    with application(tmp_path, "-c", FORKING) as process:
        pid = int(after(process, "member "))
        assert os.getpgid(pid) != process.pid
        os.killpg(process.pid, signal.SIGINT)
        assert int(after(process, "cleaned up ")) == pid
        process.kill()
        until(lambda: has_ended(pid), "the member ends while a fork lives")
