"""The fallbacks for other systems, reached by hiding the calls that only Linux has."""

import errno
import fcntl
import os
import signal
import socket
import subprocess
import sys

import pytest

from kvdb.common import portable
from kvdb.embed.ports import reserve_port
from tests.embed.applications import application
from tests.support.processes import PATIENCE, until


@pytest.fixture
def descriptor(tmp_path):
    with (tmp_path / "file").open("w+b") as file:
        yield file.fileno()


@pytest.mark.parametrize("sync", [portable.sync_data, portable.sync_file])
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (None, ["full"]),
        (errno.ENOTSUP, ["full", "fsync"]),
        (errno.EIO, ["full", "raised"]),
    ],
)
def test_a_full_sync_is_replaced_only_if_unsupported(
    monkeypatch, descriptor, sync, error, expected
):
    calls = []

    def full_sync(*arguments):
        assert arguments == (descriptor, 51)
        calls.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    with monkeypatch.context() as patch:
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", full_sync)
        patch.setattr(os, "fsync", lambda _: calls.append("fsync"))
        try:
            sync(descriptor)
        except OSError:
            calls.append("raised")
    assert calls == expected


def test_allocating_keeps_the_data_and_never_shortens(monkeypatch, descriptor):
    monkeypatch.delattr(os, "posix_fallocate")
    os.write(descriptor, b"data")
    portable.allocate(descriptor, 1_500_000)
    portable.allocate(descriptor, 2)
    assert os.pread(descriptor, 2_000_000, 0) == b"data".ljust(1_500_000, b"\0")


@pytest.mark.parametrize("is_linux", [True, False])
def test_the_life_of_a_process(monkeypatch, tmp_path, is_linux):
    if not is_linux:
        monkeypatch.setattr(portable, "_PROC", tmp_path)
        monkeypatch.delattr(os, "waitid")
    with subprocess.Popen(
        ["cat", "-u"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0
    ) as child:
        pid = child.pid
        try:
            os.write(child.stdin.fileno(), b"x")
            assert child.stdout.read(1) == b"x"
            state = portable.process_states()[pid]
            assert state[:4] == (False, False, os.getpid(), pid)
            assert portable.command_line(pid)[:2] == [b"cat", b"-u"]
            child.send_signal(signal.SIGSTOP)
            portable.wait_until_suspended(pid)
            suspended = state._replace(is_suspended=True)
            assert portable.process_states(pid) == {pid: suspended}
            child.kill()
            until(lambda: portable.process_states(pid)[pid].has_ended, "the end")
            portable.wait_until_suspended(pid)
        finally:
            child.kill()
    assert portable.process_states(pid) == {}
    assert portable.command_line(pid) == []
    portable.wait_until_suspended(pid)


def test_a_reservation_never_keeps_the_member_out(monkeypatch):
    """Without `SO_REUSEADDR`, Linux refuses a second socket on a port as macOS does."""
    monkeypatch.setattr(socket.socket, "setsockopt", lambda *_: None)
    with reserve_port("127.0.0.1") as reservation, socket.socket() as member:
        member.bind(reservation.getsockname())
        assert member.getsockname() == reservation.getsockname()


HIDE_LINUX = """
import builtins, ctypes, io, os, select, socket, sys, time

for module, names in {
    os: "fdatasync posix_fallocate posix_fadvise waitid memfd_create eventfd pidfd_open"
    " pipe2 splice copy_file_range sched_getaffinity O_DIRECT O_TMPFILE O_PATH",
    select: "epoll POLLRDHUP",
    socket: "SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED MSG_MORE TCP_CORK TCP_INFO"
    " TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.modules["twisted.internet.pollreactor"] = None  # on macOS, Twisted uses select
ctypes.CDLL.sync_file_range = None

def without_proc(function):
    def hidden(*arguments, **options):
        if arguments and str(arguments[0]).startswith("/proc"):
            raise FileNotFoundError(2, "hidden", arguments[0])
        return function(*arguments, **options)
    return hidden

builtins.open = io.open = without_proc(io.open)
for name in ("stat", "listdir", "scandir"):
    setattr(os, name, without_proc(getattr(os, name)))
with open(f"{os.path.dirname(__file__)}/hidden-{os.getpid()}", "w"):
    pass
"""

DEVELOPER = """
import os, subprocess, sys
import kvdb
from kvdb.testing import Cluster

with kvdb.embed.start("data/") as member:
    assert os.path.exists(f"hidden-{member.pid}")
    member.client().put("/a", "embedded")
    main = "import sys; from kvdb.tools.cli.entry import main; sys.exit(main())"
    kvdbctl = [sys.executable, "-c", main, "--endpoints", member.url]
    subprocess.run([*kvdbctl, "snapshot", "save", "backup"], check=True)
    subprocess.run([*kvdbctl, "lock", "/lock", "--", "true"], check=True)
    assert member.client().get("/a").value == b"embedded"
try:
    kvdb.embed.start("data/", sync_interval="1s")
except kvdb.embed.StartError as error:
    print("refused:", error)
with Cluster(size=2) as cluster:
    cluster.client().put("/a", "fixture")
    member = cluster.members[0]
    member.pause()
    member.resume()
    member.kill()
    member.restart()
    assert member.client().get("/a").value == b"fixture"
"""


@pytest.mark.slow
def test_embedding_the_fixtures_and_kvdbctl_without_linux(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(HIDE_LINUX)
    path = os.pathsep.join([str(tmp_path), *sys.path])
    with application(tmp_path, "-c", DEVELOPER, PYTHONPATH=path) as process:
        output, _ = process.communicate(timeout=2 * PATIENCE)
    assert process.returncode == 0 and "Traceback" not in output, output
    assert "boot" in output.partition("refused: sync_interval")[2], output
