"""
The cluster from `kvdbctl init` that the guides assume, on three loopback addresses.

Each member runs from its directory.  Small scripts stand in for what needs real
machines: `ssh`, `sudo`, `chown`, `systemctl`, and the part of `kvdbctl apply` that
installs the directories, which tests/tools/deploy/apply and tests/machines cover.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from attrs import evolve

from tests.support import ROOT
from tests.support.console_docs import Shell, Step, steps_of
from tests.support.processes import free_ports

MACHINES = (1, 2, 3)

TOOLS = {
    "ssh": 'cd kvdb-cluster/kvdb-$1; shift; exec "$@"',
    "sudo": 'exec "$@"',
    "chown": 'test -d "$3"',
    "systemctl": """
        cd $MACHINE
        case $1 in
            start) twistd kvdb --config kvdb.toml; cp kvdb.toml started.toml;;
            stop) [ ! -e twistd.pid ] || kill $(cat twistd.pid)
                while [ -e twistd.pid ]; do sleep 0.05; done;;
            *) exit 1;;
        esac""",
    "apply-here": """
        # As for apply, another list of members is no reason for a restart.
        options() { grep -sv -e '^cluster = ' -e '^#' $MACHINE/$1 || true; }
        kvdbctl apply --write-only
        for MACHINE in kvdb-cluster/kvdb-127.0.0.?; do
            export MACHINE
            if [ "$(options kvdb.toml)" != "$(options started.toml)" ]; then
                (systemctl stop kvdb; systemctl start kvdb) &
            elif [ -e $MACHINE/twistd.pid ]; then
                kill -HUP $(cat $MACHINE/twistd.pid)
            fi
        done
        wait
        kvdbctl health --wait 40
        while kvdbctl member list | grep -q learner; do :; done""",
}


def toml_blocks(page: str) -> list[str]:
    """The blocks of TOML on a page."""
    return re.findall(r"^```toml\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


class GuideCluster:
    """Types the sections of pages on the administrator's machine, or on a member's."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        tools = directory / "tools"
        tools.mkdir()
        for name, script in TOOLS.items():
            (tools / name).write_text(f"#!/bin/sh -e\n{script}\n")
            (tools / name).chmod(0o755)
        port, peer_port = free_ports(2)
        self.replaced = {
            ":12380": f":{port}",
            ":12379": f":{peer_port}",
            **{f"db{number}": f"127.0.0.{number}" for number in MACHINES},
            "kvdbctl apply": "apply-here",
            "kvdbctl init": f"kvdbctl init --port {port} --peer-port {peer_port}",
            "kvdbctl recover": "kvdbctl recover --yes",
        }
        path = [str(tools), str(Path(sys.executable).parent), os.environ["PATH"]]
        environment = {
            "PATH": os.pathsep.join(path),
            "KVDB_PROFILE": "kvdb-cluster/admin",
        }
        self.shell = Shell(directory, self.replaced, environment)

    def run(self, *commands: str) -> str:
        """Run commands that no page shows, and return their output."""
        return self.shell.type([Step(command, ["..."]) for command in commands])

    def type(self, page: str, *headings: str) -> None:
        """Type sections of a page on the administrator's machine."""
        for heading in headings:
            self.shell.type(steps_of(page, heading))

    def type_on(self, number: int, page: str, *headings: str) -> None:
        """Type sections of a page on the machine of a member."""
        machine = f"kvdb-cluster/kvdb-127.0.0.{number}"
        shell = evolve(
            self.shell,
            replaced={
                **self.replaced,
                "/var/lib/kvdb": machine,
                "--id 1": f"--id {number}",
            },
            environment={**self.shell.environment, "MACHINE": machine},
        )
        for heading in headings:
            shell.type(steps_of(page, heading))

    def add_machine_options(self, block: str, *numbers: int) -> None:
        """Put a page's table `[machines.options]` after some machines' entries."""
        path = self.directory / "kvdb-cluster/admin/cluster.toml"
        parts = path.read_text().split("[[machines]]")
        for number in numbers:
            parts[number] += block
        path.write_text("[[machines]]".join(parts))

    def add_options(self, block: str) -> None:
        """Put the lines of a page's table `[options]` into `cluster.toml`."""
        assert block.startswith("[options]\n")
        path = self.directory / "kvdb-cluster/admin/cluster.toml"
        path.write_text(path.read_text().replace("[options]\n", self.shell.here(block)))


@contextmanager
def guide_cluster(directory: Path) -> Iterator[GuideCluster]:
    """The directories of a cluster, which its first `kvdbctl apply` starts."""
    cluster = GuideCluster(directory)
    try:
        cluster.run("kvdbctl init db1 db2 db3")
        yield cluster
    except BaseException:
        for path in sorted(directory.rglob("twistd.log")):
            print(f"--- {path}\n{path.read_text()[-2000:]}")
        raise
    finally:
        cluster.shell.end()
