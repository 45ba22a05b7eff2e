"""Clients behind HAProxy in TCP mode, while one member of three has a full disk."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import sys

import grpc
import pytest

from kvdb.api.etcd.messages import PutRequest
from tests.support import ROOT
from tests.support.grpc_methods import method
from tests.support.processes import (
    PATIENCE,
    LocalCluster,
    ask,
    end_with_tests,
    free_ports,
    until,
)
from tests.support.small_disks import mounted

HAPROXY = """
listen kvdb
    mode tcp
    bind 127.0.0.1:{port}
    balance roundrobin
    timeout connect 5s
    timeout check 60s
    timeout client 1h
    timeout server 1h
    option httpchk GET /_/ready
"""


@contextlib.contextmanager
def running(command, **options):
    """A process that is killed at the end of the block."""
    with subprocess.Popen(command, **options) as process:
        end_with_tests(process.pid)
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def balanced(tmp_path, is_leader):
    """
    Yield the balancer's port, the cluster, and a function that fills the disk of the
    member at which all connections until then have arrived.
    """
    program = shutil.which("haproxy", path="/usr/sbin:/usr/local/sbin:/usr/bin")
    if program is None:
        pytest.skip("haproxy is not installed (apt-get install nginx haproxy)")
    with contextlib.ExitStack() as stack:
        cluster = LocalCluster(tmp_path, ["--low-space", "0"])
        cluster.prepare(3)
        disks = {}
        for number, node in cluster.nodes.items():
            disks[number] = stack.enter_context(mounted(tmp_path / str(number), "200m"))
            node.options += ["--data-dir", str(disks[number] / "data")]
        stack.callback(cluster.end)
        cluster.start()
        leader = cluster.leader()
        bad = next(n for n in cluster.nodes.values() if (n is leader) == is_leader)
        port, admin = free_ports(2)
        text = f"global\n    stats socket 127.0.0.1:{admin} level admin\n"
        text += HAPROXY.format(port=port)
        for number, node in cluster.nodes.items():
            text += f"    server m{number} 127.0.0.1:{node.port} check inter 1s"
            text += f" weight {int(node is bad)}\n"
        (tmp_path / "haproxy.cfg").write_text(text)
        stack.enter_context(running([program, "-db", "-f", tmp_path / "haproxy.cfg"]))

        def serves():
            with contextlib.suppress(OSError):
                return ask("GET", f"http://127.0.0.1:{port}/_/ready").status == 200

        def is_full():
            with (
                contextlib.suppress(OSError),
                (disks[bad.number] / "filler").open("ab", buffering=0) as file,
            ):
                while True:
                    file.write(bytes(1 << 20))
            other = next(n for n in cluster.nodes.values() if n is not bad)
            # The log's files are allocated in advance, and must be used up too.
            other.put("ballast", os.urandom(500_000))
            return "disk-full" in bad.status()["conditions"]

        def fill():
            for number in cluster.nodes:
                with socket.create_connection(("127.0.0.1", admin)) as control:
                    control.sendall(b"set weight kvdb/m%d 1\n" % number)
                    assert control.recv(100) == b"\n"
            until(is_full, "the disk is full")

        until(serves, "the balancer serves")
        yield port, cluster, fill


@pytest.mark.parametrize("is_leader", [False, True], ids=["follower", "leader"])
def test_no_call_of_a_python_client_fails(tmp_path, is_leader):
    with contextlib.ExitStack() as stack:
        port, _, fill = stack.enter_context(balanced(tmp_path, is_leader))
        programs = {}
        for kind in ("blocking", "asyncio", "twisted"):
            command = [sys.executable, "-m", "tests.end_to_end.balanced_client", kind]
            programs[kind] = stack.enter_context(
                running(
                    [*command, f"http://127.0.0.1:{port}"],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    cwd=ROOT,
                )
            )
        for program in programs.values():
            assert program.stdout.readline() == b"connected\n"
        fill()
        for program in programs.values():
            program.stdin.close()
        statuses = {kind: one.wait(PATIENCE) for kind, one in programs.items()}
        assert statuses == dict.fromkeys(programs, 0)


def test_a_grpc_client_moves_to_another_member(tmp_path):
    with (
        balanced(tmp_path, False) as (port, _, fill),
        grpc.insecure_channel(f"127.0.0.1:{port}") as channel,
    ):
        put = method(channel, "etcdserverpb.KV/Put")
        put(PutRequest(key=b"a"), timeout=PATIENCE)
        fill()

        def is_served():
            with contextlib.suppress(grpc.RpcError):
                return put(PutRequest(key=b"a"), timeout=PATIENCE) is not None

        until(is_served, "the channel has left the full member")


def test_a_watch_of_etcdctl_moves_to_another_member(tmp_path):
    program = shutil.which("etcdctl")
    if program is None:
        pytest.skip("etcdctl is not installed (Debian: etcd-client)")
    output = tmp_path / "events"
    with contextlib.ExitStack() as stack:
        port, cluster, fill = stack.enter_context(balanced(tmp_path, False))
        command = [program, f"--endpoints=127.0.0.1:{port}", "watch", "--rev=1", "/a"]
        stack.enter_context(
            running(command, stdout=stack.enter_context(output.open("w")))
        )

        def is_seen(value):
            cluster.leader().put("a", value)
            return value in output.read_bytes()

        until(lambda: is_seen(b"before"), "the watch is open")
        fill()
        until(lambda: is_seen(b"after"), "the watch has left the full member")
