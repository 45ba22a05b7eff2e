"""
The cluster under test.

With a `Network` each node has its own host; otherwise all use the loopback address, and
partitions are not possible.
"""

from __future__ import annotations

import os
import shutil
import signal
import struct
import subprocess
from pathlib import Path
from typing import Final

from attrs import define, field

from tests.chaos.network import Network, address_of, namespace_of, run
from tests.support.processes import (
    PATIENCE,
    TWISTD,
    LocalCluster,
    Process,
    free_ports,
)

TICK: Final = 0.05
"""A tick of the nodes, in seconds."""

OPTIONS: Final = [
    *("--tick", str(round(TICK * 1000))),
    *("--request-timeout", "2"),
    *("--snapshot-count", "2000"),
]
DISK: Final = "96m"
"""The size of a small disk, in bytes."""

PEER_PORT: Final = 12379
CLIENT_PORT: Final = 12380


def movable_clock(directory: Path) -> Path | None:
    """Compile the library that shifts clocks; None without a compiler."""
    compiler = shutil.which("cc")
    if compiler is None:
        return None
    library = directory / "clock.so"
    source = Path(__file__).with_name("clock.c")
    run(compiler, "-O2", "-shared", "-fPIC", "-o", str(library), str(source), "-ldl")
    return library


@define
class Node(Process):
    """
    @ivar lives: how often it was started.
    @ivar command: the prefix of the node's command line.
    @ivar small_disk: whether its data directory is on a disk that can be filled.
    @ivar tree: the directory of the code that it runs at every second start, if any.
    """

    host: str = "127.0.0.1"
    lives: int = 0
    command: list[str] = field(factory=list)
    small_disk: bool = False

    @property
    def url(self) -> str:
        return f"http://{self.host}:{self.port}"

    @property
    def address(self) -> str:
        """Where it serves clients, for grpcio."""
        return f"{self.host}:{self.port}"

    @property
    def data(self) -> Path:
        """Its data directory."""
        return self.directory / f"data/kvdb-{self.number}"

    @property
    def clock(self) -> Path:
        """The file with the offset of its wall clock."""
        return self.directory / f"{self.number}.clock"

    @property
    def alive(self) -> bool:
        """Whether its process exists."""
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        self.lives += 1
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
        if self.tree is not None and (self.number + self.lives) % 2:
            environment["PYTHONPATH"] = str(self.tree)
        with (self.directory / f"{self.number}.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*self.command, TWISTD, "-n", "--pidfile=", "kvdb", *self.options],
                cwd=self.directory,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env=environment,
                start_new_session=True,  # Ctrl-C is for the run, not for the nodes
            )

    def set_clock(self, offset: float) -> None:
        """Set the offset of its wall clock, in seconds."""
        self.clock.touch()
        with self.clock.open("r+b") as file:  # in place, as the node has mapped it
            file.write(struct.pack("=q", int(offset * 1e9)))


@define
class Cluster(LocalCluster):
    """
    @ivar network: None if namespaces are not permitted.
    @ivar small_disks: whether some nodes get a disk that can be filled.
    @ivar clocks: the library that shifts clocks, or None.
    @ivar other_tree: the directory of another build, which about half of the nodes run.
    @ivar size: the intended number of members.
    """

    network: Network | None = None
    small_disks: bool = False
    clocks: Path | None = None
    other_tree: Path | None = None
    size: int = 0
    _last: int = 0
    _gone: list[Node] = field(factory=list)

    def prepare(self, size: int) -> None:
        self.size = size
        places = {number: self._place(number) for number in range(1, size + 1)}
        known = {n: f"http://{host}:{peer}" for n, (host, peer, _) in places.items()}
        for number, place in places.items():
            self._make(number, place, known, [])
        if self.network is not None:
            self.network.prove()

    def join_next(self) -> Node:
        """Prepare a new member, to be started after it was added."""
        number = self._last + 1
        host, peer_port, port = self._place(number)
        known = {n.number: n.peer_url for n in self.members}
        known[number] = f"http://{host}:{peer_port}"
        return self._make(number, (host, peer_port, port), known, ["--join"])

    def _place(self, number: int) -> tuple[str, int, int]:
        self._last = number
        if self.network is None:
            return "127.0.0.1", *free_ports(2)  # type: ignore[return-value]
        self.network.add(number)
        return address_of(number), PEER_PORT, CLIENT_PORT

    def _make(
        self,
        number: int,
        place: tuple[str, int, int],
        known: dict[int, str],
        more: list[str],
    ) -> Node:
        host, _, port = place
        cluster = ",".join(f"{n}={url}" for n, url in sorted(known.items()))
        options = ["--id", str(number), "--cluster", cluster, "--port", str(port)]
        options += ["--listen-host", host, *more, *OPTIONS]
        # A majority has large disks, so that the cluster continues while the others are
        # full.
        small = sum(node.small_disk for node in self.members) + 1
        node = Node(
            number,
            port,
            known[number],
            self.directory,
            options,
            tree=self.other_tree,
            host=host,
            command=self._command(number),
            small_disk=self.small_disks and 2 * small < self.size,
        )
        if node.small_disk:
            node.data.mkdir(parents=True)
            run("mount", "-t", "tmpfs", "-o", f"size={DISK}", "none", str(node.data))
        if self.clocks is not None:
            node.set_clock(0)
        self.nodes[number] = node
        return node

    def _command(self, number: int) -> list[str]:
        command = []
        if self.network is not None:
            command += ["ip", "netns", "exec", namespace_of(number)]
        if shutil.which("setpriv"):
            command += ["setpriv", "--pdeathsig", "KILL"]  # in case we are killed
        if self.clocks is not None:
            clock = self.directory / f"{number}.clock"
            command += ["env", f"LD_PRELOAD={self.clocks}", f"CHAOS_CLOCK={clock}"]
        return command

    @property
    def members(self) -> list[Node]:
        """The nodes that should currently be members."""
        return [n for n in list(self.nodes.values()) if isinstance(n, Node)]

    @property
    def all_nodes(self) -> list[Node]:
        """All nodes, including former members."""
        return [*self._gone, *self.members]

    def forget(self, node: Node) -> None:
        """Record that a node is no longer a member."""
        del self.nodes[node.number]
        self._gone.append(node)

    def unmount(self) -> None:
        """Unmount the small disks."""
        for node in self.all_nodes:
            if node.small_disk:
                run("umount", str(node.data))

    def end(self) -> None:
        for node in self.all_nodes:
            if node.alive:
                node.signal(signal.SIGKILL)
        for node in self.all_nodes:
            if node.process is not None:
                node.process.wait(PATIENCE)
