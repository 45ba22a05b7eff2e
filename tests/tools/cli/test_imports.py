"""What a call of kvdbctl imports, which is nearly all that it costs."""

import os
import signal
import socket
import subprocess
import sys

import pytest

from tests.support.processes import PATIENCE

SCRIPT = """
import atexit, sys
before = set(sys.modules)
atexit.register(lambda: print(*set(sys.modules) - before, file=sys.stderr))
from kvdb.tools.cli.entry import main
main()
"""
COSTLY = {"asyncio", "email", "hashlib", "http", "ssl", "subprocess"}


def libraries(line, **environment):
    """The packages that a command imports, but for cheap ones of Python's own."""
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, *line.split()],
        input='{"then": []}',
        env=inherited | {"KVDB_PROFILE": os.devnull} | environment,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert (done.returncode, bool(done.stdout)) == (0, True), (line, done.stderr)
    packages = {name.split(".")[0] for name in done.stderr.splitlines()[-1].split()}
    return packages - (sys.stdlib_module_names - COSTLY)


@pytest.mark.parametrize(
    "line", ["version", "--version", "--help", "snapshot --help", "completion zsh"]
)
def test_without_a_cluster(line):
    assert libraries(line) == {"click", "kvdb"}


@pytest.mark.parametrize("typed", ["", "f", "snapshot ", "get --", "member "])
def test_completion(typed):
    assert libraries(
        "",
        _KVDBCTL_COMPLETE="bash_complete",
        COMP_WORDS=f"kvdbctl {typed}",
        COMP_CWORD=str(typed.count(" ") + 1),
    ) <= {"attr", "attrs", "click", "kvdb"}


@pytest.mark.slow
def test_short_commands(kvdb_member):
    single_keys = ["put /k v", "get /k", "del /k"]
    others = [
        "ls --count",
        "txn",
        "compact 2",
        "lease create 9",
        "member list",
        "status",
        "health",
    ]
    url = kvdb_member.url
    for line in single_keys + others:
        found = libraries(line, KVDB_ENDPOINTS=url, KVDB_TIMEOUT=str(PATIENCE))
        decoding = {"attr", "attrs"} if line in others else set()
        assert found - decoding == {"click", "kvdb"}, line


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signals_end_a_command_without_a_reactor(number):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(PATIENCE)
        url = f"127.0.0.1:{silent.getsockname()[1]}"
        words = ["get", "/k", "--endpoints", url, "--timeout", str(PATIENCE)]
        command = [sys.executable, "-m", "kvdb.tools.cli", *words]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as process:
            with silent.accept()[0]:
                process.send_signal(number)
                assert process.wait(PATIENCE) == 128 + number
            assert process.stderr.read() == b""
