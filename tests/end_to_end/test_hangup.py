"""What SIGHUP does to a real member that has no files to reload."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.processes import PATIENCE, ask, end_with_tests, free_ports, until

OWN = "--cluster={peer} --port={port}"
COMMANDS = {
    "kvdb": f"kvdb {OWN}",
    "twistd": f"twistd -n --pidfile= kvdb {OWN}",
    "etcd": "kvdb etcd --listen-peer-urls={peer} --listen-client-urls={url}",
}


@contextmanager
def member(command, directory, **variables):
    port, peer_port = free_ports(2)
    url, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{peer_port}"
    program, *words = command.format(peer=peer, port=port, url=url).split()
    environment = {k: v for k, v in os.environ.items() if k != "NOTIFY_SOCKET"}

    def is_ready():
        with suppress(OSError):
            return ask("GET", f"{url}/_/ready").status == 200

    with subprocess.Popen(
        [Path(sys.executable).with_name(program), *words],
        cwd=directory,
        env=environment | variables,
    ) as process:
        try:
            end_with_tests(process.pid)
            until(is_ready, "the member is ready")
            yield process, url
        finally:
            process.kill()


@pytest.mark.parametrize("name", COMMANDS)
def test_a_reload_by_systemd_ends_no_member(name, tmp_path):
    notify = str(tmp_path / "notify")
    with member(COMMANDS[name], tmp_path, NOTIFY_SOCKET=notify) as (process, url):
        process.send_signal(signal.SIGHUP)
        assert ask("PUT", f"{url}/key", b"value").status == 204
        process.terminate()
        process.send_signal(signal.SIGHUP)
        assert process.wait(PATIENCE) == -signal.SIGTERM


def test_the_hangup_of_a_terminal_ends_the_member(tmp_path):
    with member(COMMANDS["kvdb"], tmp_path) as (process, _):
        process.send_signal(signal.SIGHUP)
        assert process.wait(PATIENCE) == -signal.SIGHUP
