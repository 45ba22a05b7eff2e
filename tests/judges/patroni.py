"""
Patroni with three PostgreSQL servers: switchover and failovers while a client writes,
and while members of the store are killed.

Rules: replication is strictly synchronous, so no acknowledged row may be lost.
PostgreSQL refuses root, for whom it runs as `nobody`; that user may be unable to reach
the checkout, so the data and a copy of Patroni are in a temporary directory.  It
must still be able to execute PostgreSQL and Python.
"""

from __future__ import annotations

import json
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from tests.judges.checks import Checks, wait
from tests.judges.cluster import Cluster
from tests.judges.load import grows, repeating
from tests.judges.programs import installed, running
from tests.support.processes import ask, free_ports

NAMES = ("a", "b", "c")
TTL = 20
"""Of the primary's lease, in seconds: the least that Patroni accepts."""


def postgresql() -> Path:
    """The directory of PostgreSQL's programs, which Debian does not put on PATH."""
    debian = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    found = shutil.which("initdb") or debian or installed("initdb", "postgresql")
    return Path(found).resolve().parent


class Databases:
    """The three servers, each with its Patroni."""

    def __init__(
        self, store: Cluster, stack: ExitStack, patroni: Path, programs: Path
    ) -> None:
        self.store, self.programs = store, programs
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shutil.copytree(patroni.parent, self.home / "env", symlinks=True)
        self.ports = dict(zip(NAMES, free_ports(3), strict=True))
        self.apis = dict(zip(NAMES, free_ports(3), strict=True))
        self.running = {name: stack.enter_context(ExitStack()) for name in NAMES}
        self.password = secrets.token_hex()
        self.user: dict[str, Any] = {}
        if os.geteuid() == 0:
            uid, gid = pwd.getpwnam("nobody")[2:4]
            self.user = {"user": uid, "group": gid, "extra_groups": []}
            os.chown(self.home, uid, gid)

    def configuration(self, name: str) -> dict[str, Any]:
        def at(port: int) -> dict[str, str]:
            return dict.fromkeys(("listen", "connect_address"), f"127.0.0.1:{port}")

        def login(user: str) -> dict[str, str]:
            return {"username": user, "password": self.password}

        shared = {
            "ttl": TTL,
            "loop_wait": 2,
            "retry_timeout": 9,
            "synchronous_mode": True,
            "synchronous_mode_strict": True,
            "postgresql": {"use_pg_rewind": True},
        }
        server = {
            "bin_dir": str(self.programs),
            "data_dir": str(self.home / name),
            "pgpass": str(self.home / f"{name}.pgpass"),
            "authentication": {
                "superuser": login("postgres"),
                "replication": login("standby"),
            },
            "basebackup": {"checkpoint": "fast"},
            "parameters": {"unix_socket_directories": "", "fsync": "off"},
            "pg_hba": ["host all,replication all 127.0.0.1/32 scram-sha-256"],
        }
        return {
            "scope": "judge",
            "name": name,
            "etcd3": {"hosts": self.store.addresses},
            "restapi": at(self.apis[name]) | {"authentication": login("judge")},
            "bootstrap": {"dcs": shared, "initdb": ["no-sync", {"encoding": "UTF8"}]},
            "postgresql": at(self.ports[name]) | server,
        }

    def start(self, name: str) -> None:
        file = self.home / f"{name}.yml"
        file.write_text(json.dumps(self.configuration(name)))
        command = [self.home / "env/bin/python", "-m", "patroni", file]
        variables = {"HOME": str(self.home), "PATH": os.defpath}
        log = self.store.directory / f"{name}.log"
        self.running[name].callback(self._end_server, name)
        self.running[name].enter_context(
            running(command, log, cwd=self.home, env=variables, **self.user)
        )

    def kill(self, name: str) -> None:
        """End Patroni, which thus keeps its lease, and then its server."""
        self.running[name].close()

    def _end_server(self, name: str) -> None:
        """SIGQUIT is a crash that leaves no process and no shared memory behind."""
        file = self.home / name / "postmaster.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            # The number is negative in single-user mode.
            os.kill(abs(int(file.read_text().split()[0])), signal.SIGQUIT)
            wait(lambda: not file.exists(), f"server {name} ends")

    def having(self, role: str) -> list[str]:
        """The servers that are `primary`, `sync` or `async`."""
        found = []
        for name, port in self.apis.items():
            with suppress(OSError):
                if (
                    ask("GET", f"http://127.0.0.1:{port}/{role}", timeout=3).status
                    == 200
                ):
                    found.append(name)
        return found

    def are_complete(self) -> bool:
        return all(len(self.having(role)) == 1 for role in ("primary", "sync", "async"))

    def sql(self, statement: str) -> str | None:
        """What the primary answers; None for an error, a warning or no answer."""
        hosts = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        url = f"postgresql://postgres@{hosts}/postgres?target_session_attrs=read-write"
        with suppress(subprocess.SubprocessError):
            done = subprocess.run(
                [self.programs / "psql", "-XAtw", "-c", statement, url],
                env={"PGPASSWORD": self.password},
                capture_output=True,
                text=True,
                timeout=10,
                check=True,
            )
            return None if done.stderr else done.stdout
        return None


def judge(store: Cluster, checks: Checks, patroni: Path, programs: Path) -> None:
    """
    @param patroni: the directory of its programs.
    @param programs: that of PostgreSQL's.
    """
    with ExitStack() as stack:
        servers = Databases(store, stack, patroni, programs)
        for name in NAMES:
            servers.start(name)
        checks.soon("a primary and two standbys", servers.are_complete, 120)
        assert servers.sql("create table numbers (n int)"), "no primary takes writes"
        with repeating(
            lambda n: servers.sql(f"insert into numbers values ({n})"), 0.3
        ) as written:
            switch_over(servers, checks, written, patroni / "patronictl")
            fail_over(servers, checks, written, "the primary is killed")
            lose_members(servers, checks, written)
            with store.without(store.leader()):
                fail_over(servers, checks, written, "primary and leader are killed")
            with store.without(0, 1):
                checks.soon(
                    "no primary without a majority",
                    lambda: not servers.having("primary"),
                )
            checks.soon("writes with the majority back", grows(written, 3), 90)
            checks.soon("standbys with the majority back", servers.are_complete, 90)
        rows = wait(lambda: servers.sql("select n from numbers"), "the rows are read")
        lost = set(written) - set(map(int, rows.split()))
        checks.equal("no acknowledged row is lost", lost, set())


def switch_over(
    servers: Databases, checks: Checks, written: list[int], patronictl: Path
) -> None:
    (standby,) = wait(lambda: servers.having("sync"), "a synchronous standby")
    command = [patronictl, "-c", servers.home / "a.yml", "switchover", "--force"]
    log = servers.store.directory / "patronictl.log"
    with running([*command, f"--candidate={standby}"], log):
        checks.soon("a switchover", lambda: servers.having("primary") == [standby])
    wait(grows(written, 3), "writes after the switchover")
    checks.soon("the former primary follows", servers.are_complete)


def fail_over(
    servers: Databases, checks: Checks, written: list[int], name: str
) -> None:
    (primary,) = wait(lambda: servers.having("primary"), "a primary")
    servers.kill(primary)
    checks.soon(f"{name}: another takes writes", grows(written, 3), 90)
    servers.start(primary)
    checks.soon(f"{name}: it returns as a standby", servers.are_complete, 120)


def lose_members(servers: Databases, checks: Checks, written: list[int]) -> None:
    """A primary that is demoted, even for a moment, has another time of start."""
    store, started = servers.store, "select pg_postmaster_start_time()"
    before = wait(lambda: servers.sql(started), "the primary answers")
    with store.without(store.leader()):
        store.leader()
        expiry = time.monotonic() + TTL + 2
        while time.monotonic() < expiry:
            wait(grows(written, 3), "writes for longer than a lease")
        checks.equal("the primary outlasts the leader", servers.sql(started), before)
    for member in range(3):
        with store.without(member, gently=True):
            wait(grows(written, 8), f"writes without member {member}")
    checks.equal("the primary outlasts a rolling restart", servers.sql(started), before)
