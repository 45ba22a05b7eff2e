"""
`python -m benchmarks.etcd_restore`: the time and memory of a restore from etcd.

For each size, the `etcd` on PATH is filled with incompressible values, its snapshot is
saved, and `kvdbctl snapshot restore` runs in a process of its own.  The exit status is
1 if a restore needs `MAX_RESTORE_BYTES` of memory or more.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import grpc
from rich.console import Console

from benchmarks.process import LOOPBACK
from kvdb.api.etcd.messages import SnapshotResponse, StatusResponse, TxnRequest
from tests.support.host import free_ports

MAX_RESTORE_BYTES: Final = 300_000_000
"""The goal for the peak resident memory of a restore."""

PUTS_PER_TRANSACTION: Final = 128


def make_snapshot(path: Path, size: int, value_bytes: int, keys: int) -> int:
    """
    Fill a new etcd until its database has `size` bytes, and save a snapshot at `path`.

    @param keys: the number of keys after which they are overwritten.
    @return: the number of puts.
    """
    client, peer = (f"{LOOPBACK}:{port}" for port in free_ports(2))
    data = path.with_suffix(".etcd")
    command = [
        *("etcd", f"--data-dir={data}", f"--quota-backend-bytes={2 * size}"),
        f"--listen-client-urls=http://{client}",
        f"--advertise-client-urls=http://{client}",
        f"--listen-peer-urls=http://{peer}",
    ]
    etcd = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        with grpc.insecure_channel(client) as channel:
            puts = _fill(channel, size, value_bytes, keys)
            snapshot = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
            with path.open("wb") as file:
                for piece in snapshot(b""):
                    file.write(SnapshotResponse.FromString(piece).blob)
    finally:
        etcd.kill()
        etcd.wait()
        shutil.rmtree(data, ignore_errors=True)
    return puts


def _fill(channel: grpc.Channel, size: int, value_bytes: int, keys: int) -> int:
    status = channel.unary_unary("/etcdserverpb.Maintenance/Status")
    transact = channel.unary_unary("/etcdserverpb.KV/Txn")
    chance, puts = random.Random(0), 0
    while (
        StatusResponse.FromString(status(b"", timeout=30, wait_for_ready=True)).dbSize
        < size
    ):
        request = TxnRequest()
        for number in range(puts, puts + min(PUTS_PER_TRANSACTION, keys)):
            put = request.success.add().request_put
            # The factor scatters the keys, so that they do not arrive in order.
            put.key = b"/registry/pods/%08x" % (number % keys * 2654435761 % 2**32)
            put.value = chance.randbytes(value_bytes)
        transact(request.SerializeToString())
        puts += len(request.success)
    return puts


def time_restore(snapshot: Path) -> tuple[float, float, int]:
    """Restore `snapshot`; return the seconds, the CPU seconds, and the peak memory."""
    target = snapshot.with_suffix(".kvdb")
    command = [
        *(sys.executable, "-m", "kvdb.tools.cli", "snapshot", "restore", str(snapshot)),
        *("--id=1", f"--cluster=http://{LOOPBACK}:1", f"--data-dir={target}"),
        "--revision-step=0",
    ]
    began = time.monotonic()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    seconds = time.monotonic() - began
    if process.returncode:
        raise SystemExit(f"the restore failed with status {process.returncode}")
    shutil.rmtree(target)
    return seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss << 10


def main() -> None:
    """Parse the command line and run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.etcd_restore")
    parser.add_argument("--megabytes", type=int, nargs="+", default=[250, 1000])
    parser.add_argument("--value-bytes", type=int, default=3500)
    parser.add_argument("--keys", type=int, default=2**32, help="then overwrite them")
    parser.add_argument("--directory", type=Path, help="on the disk to measure")
    arguments = parser.parse_args()
    most = 0
    for megabytes in arguments.megabytes:
        with tempfile.TemporaryDirectory(dir=arguments.directory) as directory:
            path = Path(directory, "snapshot.db")
            puts = make_snapshot(
                path, megabytes * 10**6, arguments.value_bytes, arguments.keys
            )
            seconds, cpu, memory = time_restore(path)
            Console(highlight=False).print(
                f"{path.stat().st_size / 1e6:.0f} MB, {puts} puts: {seconds:.1f} s,"
                f" {cpu:.1f} s of CPU, {memory / 1e6:.0f} MB of memory",
            )
            most = max(most, memory)
    sys.exit(most >= MAX_RESTORE_BYTES)


if __name__ == "__main__":
    main()
