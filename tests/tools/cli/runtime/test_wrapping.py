"""A command under `run` and `lock` is compared with the same one under `env`."""

import json
import os
import resource
import shutil
import signal
import subprocess
import sys

import pytest

from kvdb.tools.cli.keys.locks import lock
from kvdb.tools.cli.keys.run.command import run
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import PATIENCE, until

PROBE = """
import json, os, pathlib, signal, sys
read = lambda name: pathlib.Path(name).read_text()
wanted = json.loads(sys.argv[1])
fields = ("SigBlk", "SigIgn", "Umask")
seen = {
    "arguments": sys.argv[2:],
    "environment": sorted(read("/proc/self/environ").split("\\0")),
    "descriptors": sorted(os.listdir("/proc/self/fd")),
    "status": [x for x in open("/proc/self/status") if x.startswith(fields)],
    "limits": read("/proc/self/limits"),
}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print(json.dumps(seen), flush=True)
for _ in wanted:
    print(signal.sigtimedwait(wanted, 30).si_signo, flush=True)
sys.exit(42)
"""
NAMES = "USR1 USR2 WINCH ALRM VTALRM PROF URG IO PWR RTMIN RTMAX HUP QUIT INT TERM"


def prepare_caller():
    os.umask(0o027)
    resource.setrlimit(resource.RLIMIT_NOFILE, (333, 444))
    signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGTRAP])
    for number in (signal.SIGHUP, signal.SIGQUIT, signal.SIGINT):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGUSR2, signal.SIG_IGN)


def probe(wrapper, environment, descriptor):
    """Return what a command under `wrapper` sees, and check that it gets signals."""
    numbers = [int(getattr(signal, f"SIG{name}")) for name in NAMES.split()]
    arguments = [json.dumps(numbers), "--ttl", "--", "", "a b", b"\xff"]
    with subprocess.Popen(
        [*wrapper, "--", sys.executable, "-c", PROBE, *arguments],
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        pass_fds=[descriptor],
        preexec_fn=prepare_caller,  # noqa: PLW1509
    ) as process:
        try:
            seen = json.loads(process.stdout.readline())
            if wrapper[-1] in ("/l", "/r=1"):
                until(lambda: handles(process.pid, signal.SIGRTMAX), "it forwards")
            for number in numbers:
                process.send_signal(number)
                assert int(process.stdout.readline()) == number
            assert process.wait(PATIENCE) == 42
        finally:
            process.kill()
    added = ("STORED=", "KVDB_LOCK_")
    seen["environment"] = [x for x in seen["environment"] if not x.startswith(added)]
    return seen


def handles(pid, number):
    with open(f"/proc/{pid}/status") as status:
        [mask] = [line.split()[1] for line in status if line.startswith("SigCgt")]
    return int(mask, 16) >> number - 1 & 1


@pytest.mark.slow
@pytest.mark.parametrize("locale", [{}, {"LC_CTYPE": "C"}, {"LC_CTYPE": "C.UTF-8"}])
def test_a_command_sees_no_difference_from_env(kvdb_member, locale):
    environment = {"KVDB_ENDPOINTS": kvdb_member.url, "KVDB_TIMEOUT": "30", **locale}
    subprocess.run([KVDBCTL, "put", "/e/STORED", ""], env=environment, check=True)
    with open(os.devnull) as file:
        direct = probe(["/usr/bin/env"], environment, file.fileno())
        for words in ("run --env /e/", "run --register /r=1", "lock /l"):
            assert (
                probe([KVDBCTL, *words.split()], environment, file.fileno()) == direct
            )


@pytest.mark.slow
def test_the_exit_status_arrives_although_the_caller_ignores_children(kvdb_member):
    done = subprocess.run(
        [
            KVDBCTL,
            "--endpoints",
            kvdb_member.url,
            "lock",
            "/l",
            "--",
            "sh",
            "-c",
            "exit 42",
        ],
        preexec_fn=lambda: signal.signal(signal.SIGCHLD, signal.SIG_IGN),
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == 42


PROFILER = """
#include <signal.h>
static void tick(int number) {}
__attribute__((constructor)) static void start(void) {
    signal(SIGPROF, tick);
    signal(SIGUSR1, tick);
    signal(SIGINT, tick);
}
"""


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cc"), reason="no C compiler is installed")
def test_a_preloaded_library_may_handle_signals(kvdb_member, tmp_path):
    library = tmp_path / "profiler.so"
    build = ["cc", "-shared", "-fPIC", "-xc", "-", "-o", library]
    subprocess.run(build, input=PROFILER, text=True, check=True)
    done = subprocess.run(
        [KVDBCTL, "lock", "/l", "--", "sh", "-c", "exit 42"],
        env={**os.environ, "KVDB_ENDPOINTS": kvdb_member.url, "LD_PRELOAD": library},
        capture_output=True,
        timeout=PATIENCE,
        check=False,
    )
    assert (done.returncode, done.stderr) == (42, b"")


@pytest.mark.parametrize(
    ("own", "command"),
    [
        ("run --env /a", "echo --timeout 120 x --stale"),
        ("run --env=/a --stale", "echo --user=secret --json -h"),
        ("run --env /a --", "echo --timeout 120"),
        ("run --env -- --timeout 1", "echo a -- b"),
        ("lock /l", "echo --ttl 30 --unknown"),
        ("lock /l --ttl 30 --shared", "echo --help"),
        ("lock --wait 0 -", "echo -- --ttl 30"),
        ("lock -- -l", "echo --"),
    ],
)
def test_options_end_at_the_first_word_of_the_command(own, command):
    name, *words = f"{own} {command}".split()
    context = {"lock": lock, "run": run}[name].make_context(name, words)
    assert context.params["command"] == tuple(command.split())
