"""The application in examples/feature_flags.py carries on when any copy is killed."""

import os
import shutil
import socket
import subprocess
import sys
from contextlib import suppress

import pytest
from feature_flags import decode_flag

from kvdb.client.sync.testing import FakeCluster
from tests.support import ROOT
from tests.support.processes import PATIENCE, ask, free_ports, until


class Copy:
    """One copy of the application, under uvicorn."""

    def __init__(self, number, peer_ports, directory):
        self.name = str(number)
        self.peer_port = peer_ports[number - 1]
        self.cluster = ",".join(f"http://127.0.0.1:{port}" for port in peer_ports)
        [self.port] = free_ports(1)
        self.log = directory / f"{number}.log"
        self.process = None

    def start(self):
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
        environment |= {"KVDB_ID": self.name, "KVDB_CLUSTER": self.cluster}
        command = [sys.executable, "-m", "uvicorn", "feature_flags:app"]
        command += ["--app-dir", ROOT / "examples", "--port", str(self.port)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*command, "--no-access-log"],
                cwd=self.log.parent,
                env=environment,
                stdout=log,
                stderr=log,
            )

    def kill(self):
        """Kill only the application, and wait until its member has closed its port."""
        self.process.kill()
        self.process.wait(PATIENCE)

        def member_has_stopped():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.peer_port)) != 0

        until(member_has_stopped, f"the member of copy {self.name} stops")

    def ask(self, method, path):
        """The response; None while the copy is starting or has no majority."""
        assert self.process.poll() is None, f"copy {self.name} has ended"
        with suppress(OSError):
            answer = ask(method, f"http://127.0.0.1:{self.port}{path}")
            assert answer.status in (200, 204, 503), answer
            return None if answer.status == 503 else answer
        return None

    def get(self, path):
        return until(lambda: self.ask("GET", path), f"copy {self.name} answers").json()


@pytest.fixture
def copies(tmp_path):
    peer_ports = free_ports(3)
    copies = [Copy(number, peer_ports, tmp_path) for number in (1, 2, 3)]
    for copy in copies:
        copy.start()
    yield copies
    for copy in copies:
        copy.process.kill()
    for copy in copies:
        copy.kill()
        print(f"--- copy {copy.name}\n{copy.log.read_text()[-4000:]}")


def set_flag(copies, name):
    """Set a flag at the first copy, and wait until all copies have it."""
    until(lambda: copies[0].ask("PUT", f"/flags/{name}?enabled=true"), "it is set")
    until(lambda: all(c.get("/flags").get(name) for c in copies), "all have the flag")


def working_scheduler(copies):
    """Wait until exactly one of the copies is the scheduler and does its work."""

    def agreed():
        views = {copy: copy.get("/scheduler") for copy in copies}
        running = [copy for copy, view in views.items() if view["runs_here"]]
        elected = {view["elected"] for view in views.values()}
        return len(running) == 1 and elected == {running[0].name} and running[0]

    def reports():
        return copies[0].get("/scheduler")["reports_sent"]

    scheduler = until(agreed, "one copy is the scheduler")
    before = reports()
    until(lambda: reports() > before, "the scheduler sends a report")
    return scheduler


def test_the_others_carry_on_when_any_copy_is_killed(copies):
    set_flag(copies, "reports")
    flags = {"reports": True}
    first = working_scheduler(copies)
    for victim in sorted(copies, key=lambda copy: copy is not first):
        victim.kill()
        others = [copy for copy in copies if copy is not victim]
        set_flag(others, f"without-{victim.name}")
        flags[f"without-{victim.name}"] = True
        working_scheduler(others)

        victim.start()
        assert victim.get("/flags") == flags
    for copy in copies:
        assert "Traceback" not in copy.log.read_text()


def test_a_typo_does_not_turn_a_flag_off():
    cluster = FakeCluster()
    with (
        cluster.client() as client,
        client.watched_mapping("/", decode=decode_flag) as flags,
    ):
        for value, flag in ("True\n", True), ("ture", True), ("false", False):
            client.put("/a", value)
            cluster.advance(1)
            assert flags == {"a": flag}


def test_the_examples_pass_mypy_strict(tmp_path):
    """mypy runs as in a user's project: without kvdb's configuration and plugins."""
    copied = [shutil.copy(path, tmp_path) for path in ROOT.glob("examples/**/*.py")]
    assert copied
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", *copied],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr
