"""
The tours of the README and of the manual, typed as they stand there.
"""

import os
import re
import shutil
import subprocess
import sys

import grpc
import pytest

from kvdb.api.etcd.messages import METHODS
from tests.support import ROOT
from tests.support.console_docs import Shell, Step, matches, steps_of
from tests.support.grpc_methods import method
from tests.support.processes import until

PAGE = "docs/start/tour.md"


def any_figures(text: str) -> str:
    """Times, revisions, sizes and the leader differ from run to run."""
    text = re.sub(r"\b(leader|follower|learner)\b", "role", text)
    # A new member's last report of its size may be from before it caught up.
    text = re.sub(r"\b[KM]iB\b", "MiB", text)
    return re.sub(r"\d+(\.\d+)?", "0", text)


@pytest.fixture
def checkout(shell: Shell) -> Shell:
    """What a clone has, with free ports; `make` finds the environment made."""
    here = shell.directory
    (here / "scripts").unlink()
    (here / "scripts").mkdir()
    shutil.copy(ROOT / "scripts" / "cluster.py", here / "scripts")
    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        (here / name).symlink_to(ROOT / name)
    (here / ".venv").symlink_to(sys.prefix)
    (here / "Procfile").write_text(shell.here((ROOT / "Procfile").read_text()))
    (here / ".curlrc").write_text("silent\nshow-error\n")
    shell.replaced = {**shell.replaced, "make ": "make -o .venv/.runs "}
    # A make that runs below "make test" would tell each directory that it enters.
    shell.environment = {"CURL_HOME": str(here), "MAKELEVEL": "0", "MAKEFLAGS": ""}
    shell.same = any_figures
    return shell


def type_watch(shell: Shell, watch: Step) -> None:
    """Follow a watch, and write "in another terminal" once it is ready."""
    command = shell.here(watch.command)
    write = "curl http://127.0.0.1:12380/my-key -XPUT -d now"
    with subprocess.Popen(
        ["bash", "-c", f"exec {command}"],
        env=os.environ | shell.environment,
        stdout=subprocess.PIPE,
        text=True,
    ) as following:
        assert following.stdout is not None
        printed: list[str] = []
        for line in following.stdout:
            printed.append(line.rstrip("\n"))
            if printed.count("") == 1 and not printed[-1]:
                shell.type([Step(write)])
            if len(printed) == len(watch.expected):
                break
        following.kill()
    expected = [any_figures(line) for line in watch.expected]
    assert matches(expected, [any_figures(line) for line in printed]), printed


def test_short_tour(checkout: Shell) -> None:
    *steps, cleanup = steps_of("README.md", "Run it")
    checkout.type(steps)
    assert not list((checkout.directory / "run").glob("*.pid"))
    checkout.type([cleanup])
    assert not (checkout.directory / "data").exists()


@pytest.mark.slow
def test_tour(checkout: Shell) -> None:
    checkout.type(steps_of(PAGE, "Start a cluster"))
    checkout.type(steps_of(PAGE, "Stop a member"))
    *steps, status = steps_of(PAGE, "Add and remove a member")
    checkout.type(steps)
    removed = checkout.directory / "run" / "kvdb3.pid"
    until(lambda: not removed.exists(), "member 3 ends")
    checkout.type([status])
    checkout.type(steps_of(PAGE, "Write conditionally"))
    listing, watch = steps_of(PAGE, "List and watch")
    checkout.type([listing])
    type_watch(checkout, watch)

    [etcdctl] = steps_of(PAGE, "Use etcd's clients")
    if shutil.which("etcdctl"):
        checkout.type([etcdctl])
    address = re.search(r"--endpoints (\S+)", checkout.here(etcdctl.command))
    assert address is not None
    with grpc.insecure_channel(address[1]) as channel:
        get = method(channel, "etcdserverpb.KV/Range")
        request = METHODS["etcdserverpb.KV/Range"].request(key=b"/my-key")
        [found] = get(request, timeout=10).kvs
    assert [found.key, found.value] == [line.encode() for line in etcdctl.expected]

    # The page relies on the default endpoint, whose port the test has replaced.
    checkout.environment |= {"KVDB_ENDPOINTS": checkout.here("http://127.0.0.1:12380")}
    checkout.type(steps_of(PAGE, "Use kvdbctl"))
    checkout.type(steps_of(PAGE, "Clean up"))
    assert not (checkout.directory / "data").exists()
