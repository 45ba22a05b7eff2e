"""
The other clients of the suite large: a light writer, and a fleet that keeps leases.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import Final

from attrs import define, field

from benchmarks import accounts
from benchmarks.idle.suite import PREFIX, fleet_of, report_of
from benchmarks.process import Process
from benchmarks.systems.base import HttpCluster
from kvdb.client import TLS, ClientError
from kvdb.client.sync import Client

FLEET_CLIENTS: Final = 6
PAUSE_SECONDS: Final = 0.1
"""The pause between two puts of the writer."""


@define(slots=True, eq=False)
class Bystanders:
    """
    @ivar failed_puts: the number of the writer's puts that have failed.
    """

    _fleet: list[Process]
    failed_puts: int = 0
    _longest: float = 0.0
    _writing: threading.Lock = field(factory=threading.Lock)

    def write_until(self, client: Client, ended: threading.Event) -> None:
        """Write one key again and again, until `ended` is set."""
        while not ended.wait(PAUSE_SECONDS):
            with self._writing:
                began = time.monotonic()
                try:
                    client.put(f"{PREFIX}writer", "value")
                except ClientError:
                    self.failed_puts += 1
                self._longest = max(self._longest, time.monotonic() - began)

    def take_longest_put(self) -> float:
        """Return the seconds of the longest put since the last call."""
        with self._writing:  # so that a put that still waits is included
            longest, self._longest = self._longest, 0.0
        return longest

    def lost_leases(self) -> int:
        """The number of leases that the fleet has lost."""
        return report_of(self._fleet)[0]


@contextlib.contextmanager
def bystanders(cluster: HttpCluster) -> Iterator[Bystanders]:
    """Turn on accounts, and run the clients as a user with one role."""
    assert cluster.certificates is not None, "no TLS"
    with contextlib.ExitStack() as stack:
        fleet = fleet_of(cluster, FLEET_CLIENTS)
        for process in fleet:
            stack.callback(process.kill)
            process.start()
        report_of(fleet)  # waits until all clients have joined
        client = Client(
            [f"https://{member.address}" for member in cluster.members],
            tls=TLS.from_files(str(cluster.certificates.ca_file)),
            token=accounts.TOKEN,
        )
        stack.enter_context(client)
        others, ended = Bystanders(fleet), threading.Event()
        writer = threading.Thread(target=others.write_until, args=(client, ended))
        writer.start()
        stack.callback(writer.join)
        stack.callback(ended.set)
        yield others
