"""
`kvdb etcd`, adapted to test suites that start their servers themselves.

It becomes (exec) kvdb, so that signals reach it, and ends with the process that started
it, since a failed test leaves its servers behind.  A second process prints the lines
that the tests of etcd 3.4 wait for once the member is ready.

Some of those tests use flags that `kvdb etcd` refuses, to test something else.  Such
flags are replaced or omitted here.
"""

from __future__ import annotations

import ctypes
import os
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from kvdb.server.etcd_command.flags import ETCD_FLAGS, Refused
from kvdb.server.etcd_command.sources import parse_command_line

PR_SET_PDEATHSIG = 1
"""From <linux/prctl.h>."""

READY_SECONDS = 60.0
"""How long the second process waits."""


def accepted_flags(words: list[str]) -> dict[str, str]:
    """The flags in `words`, changed so that `kvdb etcd` accepts them."""
    flags = {name: one.value for name, one in parse_command_line(words).items()}
    if flags.get("peer-auto-tls") == "true":
        # Certificates that nobody verifies: members of kvdb have none.
        for name in ("initial-cluster", "initial-advertise-peer-urls"):
            flags[name] = flags[name].replace("https:", "http:")
        flags["listen-peer-urls"] = flags["listen-peer-urls"].replace("https:", "http:")
    if flags.get("auto-tls") == "true":
        flags |= _own_certificate(Path(flags["data-dir"]))
    return {k: v for k, v in flags.items() if not isinstance(ETCD_FLAGS[k], Refused)}


def _own_certificate(directory: Path) -> dict[str, str]:
    """Make a certificate that nobody has signed."""
    directory.mkdir(exist_ok=True)
    cert, key = (str(directory / f"auto.{kind}") for kind in ("crt", "key"))
    if not Path(cert).exists():
        command = (
            "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=localhost"
        )
        command += " -addext subjectAltName=DNS:localhost,IP:127.0.0.1"
        subprocess.run(
            [*command.split(), "-out", cert, "-keyout", key],
            check=True,
            capture_output=True,
        )
    return {"cert-file": cert, "key-file": key}


def end_with_parent() -> None:
    """Let the system kill this process, also after `exec`, when its parent ends."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def announce(options: dict[str, str], server: int) -> None:
    """Print that the member is ready, once it is; end with the process `server`."""
    url = options["listen-client-urls"].split(",")[0] + "/_/ready"
    context = None
    if url.startswith("https:"):
        context = ssl.create_default_context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if "trusted-ca-file" in options:
            context.load_cert_chain(options["cert-file"], options["key-file"])
    deadline = time.monotonic() + READY_SECONDS
    while time.monotonic() < deadline and os.getppid() == server:
        try:
            with urllib.request.urlopen(url, timeout=2, context=context):
                print(f"published {options['name']}")
                print("enabled capabilities for version 3.5")
                return
        except OSError:
            time.sleep(0.05)


def main(words: list[str]) -> None:
    """Become a member of kvdb."""
    options = accepted_flags(words)
    arguments = [f"--{name}={value}" for name, value in options.items()]
    server = os.getpid()
    if os.fork() == 0:
        announce(options, server)
        sys.stdout.flush()
        os._exit(0)
    end_with_parent()
    kvdb = str(Path(sys.executable).parent / "kvdb")
    os.execv(kvdb, [kvdb, "etcd", *arguments])


if __name__ == "__main__":
    main(sys.argv[1:])
