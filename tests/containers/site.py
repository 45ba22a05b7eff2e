"""A cluster in containers: types the guide's commands, and checks what must hold."""

import itertools
import re
import subprocess
import textwrap
import threading
import time
import uuid
from contextlib import contextmanager, suppress
from http.client import HTTPException

from kvdb.client.sync import Client
from tests.containers.engine import DIRECTORY, containers
from tests.machines.containers import COMMAND_SECONDS
from tests.support import ROOT
from tests.support.processes import ask, until

CHECKOUT = DIRECTORY / "checkout"
"""The directory in which commands are typed."""

GUIDE = ROOT / "docs/guides/containers.md"
URLS = [f"http://127.0.0.1:{number}2380" for number in (1, 2, 3, 4)]
HEALING_SECONDS = 120
WRITER_PAUSE_SECONDS = 0.05


def guide(heading):
    """Return the blocks of commands under a heading of the guide, as shell scripts."""
    page = re.sub(r"^```.*?^```\n", "", GUIDE.read_text(), flags=re.M | re.S)
    [section] = re.findall(rf"^#+ {heading}\n(.*?)(?=^#|\Z)", page, re.M | re.S)
    blocks = map(textwrap.dedent, re.findall(r"(?:^    .*\n)+", section, re.M))
    # A block with prompts also shows output.
    return ["".join(re.findall(r"^\$ (.*\n)", one, re.M)) or one for one in blocks]


def _succeeds(method, url, body=None):
    with suppress(OSError, HTTPException):
        return ask(method, url, body, timeout=2).status in (200, 204)
    return False


class Site:
    """
    The cluster of one scenario, whose commands and output go to the file `log`.

    @ivar acknowledged: the keys that every member must have, each as its own value.
    """

    def __init__(self, log):
        self._log = log
        self.acknowledged = []

    def type(self, script):
        """Run a shell script that must succeed, log it, and return its output."""
        print(f"{time.strftime('%X')} $ {script}", file=self._log, flush=True)
        begin = self._log.tell()
        status = subprocess.call(
            ["sh", "-ec", f"SCHEME=http\n{script}"],  # as for the open manifest
            cwd=CHECKOUT,
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=self._log,
            timeout=COMMAND_SECONDS,
        )
        self._log.seek(begin)
        output = self._log.read()
        assert status == 0, f"$ {script}\n{output}"
        return output

    def save_logs(self):
        """Add the output of all containers to the log, and return it."""
        return "".join(self.type(f"podman logs {one}") for one in containers("--all"))

    def healthy_voters(self, count=3):
        """Wait until `count` members are ready and vote, and return them by URL."""

        def voters():
            if not all(_succeeds("GET", f"{url}/_/ready") for url in URLS[:count]):
                return None
            with Client(URLS[0], timeout=HEALING_SECONDS) as client:
                members = sorted(client.members(), key=lambda one: one.url)
            roles = sorted(one.role for one in members if not one.conditions)
            is_whole = roles == ["follower"] * (count - 1) + ["leader"]
            return members if is_whole and len(members) == count else None

        return until(voters, f"{count} healthy voters", HEALING_SECONDS)

    def stored(self, url):
        """Return the writer's keys and values, as the member at `url` has them."""
        with Client(url, timeout=HEALING_SECONDS) as client:
            return {
                one.key.decode(): one.value.decode() for one in client.list("/app/")
            }

    def _write(self, has_ended, times):
        urls = itertools.cycle(URLS[:3])
        url = next(urls)
        while not has_ended.wait(WRITER_PAUSE_SECONDS):
            key = f"/app/{uuid.uuid4().hex}"
            if _succeeds("PUT", url + key, key.encode()):
                self.acknowledged.append(key)
                times.append(time.monotonic())
            else:
                url = next(urls)

    @contextmanager
    def step(self, name, count=3):
        """
        Keep writing while the body runs.  Then `count` healthy voters must have every
        write that was ever acknowledged.
        """
        has_ended, times = threading.Event(), []
        writer = threading.Thread(target=self._write, args=[has_ended, times])

        def wait_for_writes():
            wanted = len(times) + 10
            until(lambda: len(times) >= wanted, "more writes", HEALING_SECONDS)

        print(f"  {name}", flush=True)
        writer.start()
        try:
            wait_for_writes()
            yield
            self.healthy_voters(count)
            wait_for_writes()
        finally:
            has_ended.set()
            writer.join()
        for url in URLS[:count]:
            stored = self.stored(url)
            lost = [key for key in self.acknowledged if stored.get(key) != key]
            assert not lost, f"{url} has lost {len(lost)} writes, such as {lost[0]}"
        pause = max(after - before for before, after in itertools.pairwise(times))
        print(
            f"    {len(times)} writes, none lost; longest pause: {pause:.1f} s",
            flush=True,
        )
