"""
An S3 server that outlasts the machines, and that each finds on its loopback address.

The server listens on this machine's loopback address.  For each machine, a proxy gets a
listening socket in that machine's network namespace, and then moves to ours.
"""

from __future__ import annotations

import os
import subprocess
from contextlib import ExitStack, contextmanager

from tests.support.s3 import BUCKET, KEY_ID, SECRET, S3Server

URL = f"s3://{BUCKET}/kvdb"
ADDRESS = "127.0.0.1:9000"
VARIABLES = (
    f"AWS_ENDPOINT_URL=http://{ADDRESS}",
    f"AWS_ACCESS_KEY_ID={KEY_ID}",
    f"AWS_SECRET_ACCESS_KEY={SECRET}",
    "AWS_REGION=us-east-1",
)


@contextmanager
def bucket(machines):
    """Serve the bucket in the directory of `machines` to them, while the body runs."""
    server = S3Server(machines.directory)
    server.bucket.mkdir(parents=True, exist_ok=True)
    server.start()
    with ExitStack() as cleanup:
        cleanup.callback(server.stop)
        log = cleanup.enter_context((machines.directory / "proxies.log").open("w"))
        for container in machines.containers.values():
            words = [
                *("nsenter", f"--net=/run/netns/{container.name}"),
                *("systemd-socket-activate", f"--listen={ADDRESS}"),
                *("nsenter", f"--net=/proc/{os.getpid()}/ns/net"),
                *("/lib/systemd/systemd-socket-proxyd", f"127.0.0.1:{server.port}"),
            ]
            proxy = cleanup.enter_context(subprocess.Popen(words, stderr=log))
            cleanup.callback(proxy.kill)
        yield
