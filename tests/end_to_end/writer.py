"""Writes to a cluster from the administrator's machine, while a test maintains it."""

import subprocess

from tests.support.processes import until

PROFILE = "kvdb-cluster/client-app"
WRITER = """
import itertools, pathlib, sys, time
from kvdb.client.sync import Client

numbers = itertools.count()
while not pathlib.Path("stop").exists():
    # Each client makes new connections, which the current certificates must allow.
    with Client(profile=sys.argv[2], timeout=60) as client:
        for number in itertools.islice(numbers, 10):
            client.put(f"{sys.argv[1]}{number}", str(number))
            print(number, flush=True)
            time.sleep(float(sys.argv[3]))
"""


class Writer:
    """
    A program that writes with a client certificate, and fails if a write does.

    It stores each of the numbers 0, 1, 2... under the key `prefix` + number, and
    waits `pause` seconds after each.
    """

    def __init__(self, machines, prefix="/app/", profile=PROFILE, pause=0.02):
        self._home = machines.home()
        (self._home / "stop").unlink(missing_ok=True)
        self._log = machines.directory / "acknowledged"
        with self._log.open("w") as log:
            self.process = machines.start(
                ["python", "-c", WRITER, prefix, profile, str(pause)],
                stdout=log,
                stderr=subprocess.PIPE,
            )

    def acknowledged(self):
        return self._log.read_text().split()

    def goes_on(self):
        """Wait for writes over a connection that is opened after this call."""
        wanted = len(self.acknowledged()) + 12

        def has_written():
            assert self.process.poll() is None, self.process.stderr.read()
            return len(self.acknowledged()) >= wanted

        until(has_written, "more writes", 120)

    def stop(self):
        (self._home / "stop").touch()
        _, errors = self.process.communicate(timeout=120)
        assert self.process.returncode == 0, errors
