"""
A real etcd, started for a test, if it is installed.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from tests.support.processes import free_ports

START_SECONDS = 20.0

RESTORED = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise")
"""The options that `etcdctl snapshot restore` has too."""


@contextmanager
def real_etcd() -> Iterator[grpc.Channel]:
    """A channel to a new etcd of one member."""
    with etcd_member() as (_, channel):
        yield channel


@contextmanager
def etcd_member(snapshot: Path | None = None) -> Iterator[tuple[str, grpc.Channel]]:
    """
    The client URL of a new etcd of one member, and a channel to it.

    @param snapshot: a file to begin with; requires etcdctl.
    """
    program = shutil.which("etcd")
    if program is None:
        pytest.skip("etcd is not installed (Debian: etcd-server)")
    directory = tempfile.mkdtemp(prefix="etcd-")
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    options = {
        "name": "one",
        "data-dir": directory,
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"one={peer}",
        "log-level": "error",
        "unsafe-no-fsync": "true",
    }
    arguments = [f"--{name}={value}" for name, value in options.items()]
    if (
        "unsafe-no-fsync"
        not in subprocess.run(
            [program, "--help"], capture_output=True, text=True, check=False
        ).stdout
    ):
        arguments.pop()
    if snapshot is not None:
        restore = ["etcdctl", "snapshot", "restore", str(snapshot)]
        os.rmdir(directory)
        subprocess.run(
            [*restore, *(one for one in arguments if one.startswith(RESTORED))],
            env={**os.environ, "ETCDCTL_API": "3"},
            check=True,
            capture_output=True,
        )
    with Path(directory, "log").open("w") as log:
        process = subprocess.Popen([program, *arguments], stdout=log, stderr=log)
    try:
        with grpc.insecure_channel(client.removeprefix("http://")) as channel:
            grpc.channel_ready_future(channel).result(START_SECONDS)
            _wait_for_leader(channel)
            yield client, channel
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(directory, ignore_errors=True)


def _wait_for_leader(channel: grpc.Channel) -> None:
    """Until a linearizable read succeeds."""
    read = channel.unary_unary("/etcdserverpb.KV/Range")
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            read(b"\n\x01a", timeout=2)
        except grpc.RpcError:
            if time.monotonic() > deadline:
                raise
        else:
            return
